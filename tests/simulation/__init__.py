"""Run the product's real logic against simulated services, under exhaustive or seeded schedules."""
