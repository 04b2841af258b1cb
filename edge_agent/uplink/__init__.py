"""Send the spool's batches to the bridges over MQTT, and process their acknowledgements."""
