"""One node of Apache Kafka that behaves like a hosted service: logins, TLS, ACLs and a limit on requests."""

from pathlib import Path

from edgewater_server.brokers.kafka.nodes import KafkaCluster, KafkaSettings
from edgewater_server.brokers.kafka.server_properties import KafkaNode
from tests.support.data.certificates import Authority
from tests.support.ports import free_port

PASSWORD = "hush;Key=4711/+"  # noqa: S105 - for a server that the test starts
REQUEST_BYTES_MAX = 1_000_000
SESSION_S = 15.0
"""How long a login with SCRAM-SHA-512 lasts."""
_PROTOCOLS = {
    "SASL_SSL": "SASL_SSL",
    "SASL_PLAINTEXT": "SASL_PLAINTEXT",
    "SSL": "SSL",
    "MUTUAL": "SSL",
    "ASTRAY": "PLAINTEXT",
}


class SecuredKafka(KafkaCluster):
    """`addresses` has the address of each listener. Clients without a user name may do everything.

    SASL_SSL offers PLAIN and both SCRAM mechanisms, and SASL_PLAINTEXT only PLAIN. MUTUAL requires a client
    certificate. ASTRAY advertises `unused_address`. The `users` can log in with PLAIN and PASSWORD.
    """

    def __init__(self, folder: Path, users: tuple[str, ...]) -> None:
        super().__init__(folder / "kafka", KafkaSettings())
        self.authority = Authority()
        self._identity = self.authority.identity(folder / "server", "kafka", hosts=["127.0.0.1"])
        self.ca_file = str(self._identity / "authorities.pem")
        self.addresses = {name: f"127.0.0.1:{free_port()}" for name in _PROTOCOLS}
        self.unused_address = f"127.0.0.1:{free_port()}"
        self._users = users

    def _configure_and_format(self, node: KafkaNode) -> None:
        super()._configure_and_format(node)
        store = self._identity / "store.pem"
        store.write_text((self._identity / "key.pem").read_text() + (self._identity / "certificate.pem").read_text())
        advertised = self.addresses | {"PLAINTEXT": f"127.0.0.1:{node.port}"}
        listeners = advertised | {"CONTROLLER": f"127.0.0.1:{node.controller_port}"}
        advertised["ASTRAY"] = self.unused_address
        module = "org.apache.kafka.common.security.{} required {};"
        plain = module.format("plain.PlainLoginModule", " ".join(f'user_{user}="{PASSWORD}"' for user in self._users))
        scram = module.format("scram.ScramLoginModule", "")
        properties = {
            "listeners": ",".join(f"{name}://{address}" for name, address in listeners.items()),
            "advertised.listeners": ",".join(f"{name}://{address}" for name, address in advertised.items()),
            "listener.security.protocol.map": ",".join(
                f"{name}:{_PROTOCOLS.get(name, 'PLAINTEXT')}" for name in listeners
            ),
            "sasl.enabled.mechanisms": "PLAIN",
            "listener.name.sasl_ssl.sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
            "listener.name.sasl_ssl.plain.sasl.jaas.config": plain,
            "listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config": scram,
            "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config": scram,
            "listener.name.sasl_ssl.scram-sha-512.connections.max.reauth.ms": round(SESSION_S * 1000),
            "listener.name.sasl_plaintext.plain.sasl.jaas.config": plain,
            "listener.name.mutual.ssl.client.auth": "required",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": store,
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": self.ca_file,
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:ANONYMOUS",
            "socket.request.max.bytes": REQUEST_BYTES_MAX,
            "group.min.session.timeout.ms": 6000,  # Kafka's default.
        }
        with (self._node_folder(node.number) / "server.properties").open("a") as file:
            file.writelines(f"{key}={value}\n" for key, value in properties.items())
