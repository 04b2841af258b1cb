"""Choose the one alarm service of a lake that evaluates and sends, while the others stand by."""
