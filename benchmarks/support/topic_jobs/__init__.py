"""The jobs of `topic_to_topic.py`: their input and results, their code for each system, and the processes."""
