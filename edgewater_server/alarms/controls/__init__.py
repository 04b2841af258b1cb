"""Controls: compute the value that each actuator should have, and send it until it is confirmed."""
