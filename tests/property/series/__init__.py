"""A seeded model of whole series: through every entrance, the rows have the values and times that the sender meant."""
