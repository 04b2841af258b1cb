"""What a job computes from the lake, not from the log: steps with a memory, and tables of final results."""
