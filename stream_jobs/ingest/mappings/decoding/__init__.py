"""Turn one message into rows, by the rule of its mapping. Start with `decode.py`. No I/O."""
