"""Read values and times for the evaluators of all kinds of rules, and define the alarms that they report."""
