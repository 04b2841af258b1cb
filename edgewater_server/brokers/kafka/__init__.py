"""Run Apache Kafka in KRaft mode on this machine, with pinned jars from Maven Central."""
