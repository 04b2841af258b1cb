"""The code inside a function's process. `child_main.py` starts it, and `function_runner.py` is its main loop."""
