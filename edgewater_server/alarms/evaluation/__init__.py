"""What the evaluators of all kinds of rules share: how they read values and time, and the alarms that they report."""
