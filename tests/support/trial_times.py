"""Skip simulated time between the observations of a trial. The agent observes it in each turn of its loop."""


def choose_delay_s(trial):
    """Return the time until the next observation, which grows with the window's age and stops at its planned end."""
    length_s = 0.0
    if trial.fault is not None:
        length_s = trial.fault.length_s
    elif trial.options is not None:
        length_s = trial.warm_up_s + trial.options.window_s

    elapsed_s = 0.0 if trial.window is None else trial.window.observed_s - trial.window.started_s
    delay_s = min(300.0, max(1.0, elapsed_s / 3))
    return min(delay_s, max(0.1, length_s - elapsed_s)) if elapsed_s < length_s else delay_s
