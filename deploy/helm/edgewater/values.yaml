# See docs/operator/cluster.md. Every value that ends in "Secret" is the name of a Secret that you create.

image:
  repository: ""  # Required: where you pushed the target `server` of deploy/Dockerfile.
  tag: ""  # The default is the chart's appVersion.
  pullPolicy: IfNotPresent
  pullSecrets: []

kafka:
  bootstrapServers: ""  # Required: host:port[,host:port...]
  securityProtocol: SASL_SSL  # or SSL, SASL_PLAINTEXT, PLAINTEXT
  saslMechanism: PLAIN  # or SCRAM-SHA-256, SCRAM-SHA-512
  credentialsSecret: ""  # For SASL. Keys: username, password.
  caSecret: ""  # For a private CA. Key: ca.crt.
  identitySecret: ""  # For a client certificate, instead of caSecret. Keys: as for `identitySecret` below.

# With mappings, the broker must save its sessions on a volume; see docs/reference/hosted.md#sensors-and-mappings.
mqtt:
  url: ""  # Required: mqtts://host:port[,...] without a password. For passwords, see `mqttSecret` below.

lake:
  url: ""  # Required: s3://bucket/prefix
  endpoint: ""  # Empty for Amazon S3.
  region: us-east-1
  credentialsSecret: ""  # Keys: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY. Empty: the pod's role.

# The settings file of all services (--set-file settings=edgewater.toml). It is stored in a ConfigMap. If it has a
# password or a token, put it in a Secret with the key edgewater.toml instead. Receivers say "env:NAME", with
# that variable in alarms.env. Files that a receiver writes belong below /data/edgewater-data, which is the volume.
settings: ""
settingsSecret: ""

logFormat: json  # or text

serviceAccountName: ""  # An existing account, for example one with a role for the bucket.

# These apply to all pods. A service can have its own `env`, `podAnnotations`, `nodeSelector` and `tolerations` too.
env: []
podAnnotations: {}
nodeSelector: {}
tolerations: []

# The image works with any user. On OpenShift, set all three to null.
podSecurityContext:
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001

# In the sections below:
#   identitySecret  has the service's certificate: key.pem, certificate.pem, authorities.pem and revoked.pem, as
#                   written by `edgewater ca issue service:NAME --out DIR`.
#   mqttSecret      has the key `url`, which replaces mqtt.url for that service and may contain a password.
#   resources       follow benchmarks/README.md, and suit 10,000 devices that send a reading a second each.

bridge:
  replicas: 2
  identitySecret: ""
  mqttSecret: ""
  resources:  # Measured: 26 % of a core and 51 MB for all those devices.
    requests: {cpu: 250m, memory: 96Mi}
    limits: {memory: 512Mi}

worker:
  replicas: 2  # Those beyond the log's partitions (4 at first) are standbys.
  resources:  # Measured: 33 % and 183 MB, or up to 829 MB while it catches up. Its engine may take 1 GiB for a query.
    requests: {cpu: 350m, memory: 768Mi}
    limits: {memory: 2Gi}

# One entry for each job file: --set-file jobs.heat.source=heat.py. An entry can override `jobDefaults`.
jobs: {}

jobDefaults:
  replicas: 1
  resources:  # Measured: 79 MB and its libraries. The limit leaves room for `step_memory_bytes_max`.
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 3Gi}

mapping:
  enabled: false  # It needs [[mappings]] in the settings.
  replicas: 1  # Further ones are standbys. Upgrade the image before you add one.
  identitySecret: ""
  mqttSecret: ""
  http:  # Port 8086 of the Service, for mappings with an http_token. It needs one of the last three values.
    enabled: false
    tokensSecret: ""  # A key for each mapping, which says http_token = "file:/secrets/tokens/KEY".
    certificateSecret: ""  # For TLS. Keys: key.pem, certificate.pem.
    trustedProxies: ""  # For an Ingress of your own: the network of its controller's pods, such as 10.42.0.0/16.
    allowPlain: false
  service: {type: ClusterIP, annotations: {}}
  resources:  # Assumed to be like a bridge.
    requests: {cpu: 100m, memory: 96Mi}
    limits: {memory: 512Mi}

alarms:
  enabled: false  # It needs [[alarms]] in the settings.
  replicas: 1  # Further ones are standbys. Upgrade from 0.2 before you add one.
  identitySecret: ""  # For receivers that call functions. It is mounted at /secrets/identity.
  storage: {size: 1Gi, className: ""}
  resources:  # Measured: 49 MB and its libraries.
    requests: {cpu: 50m, memory: 192Mi}
    limits: {memory: 1Gi}

console:
  enabled: true
  passwordSecret: ""  # Required. Key: password. It sets the password of `admin` at the first start only.
  identitySecret: ""  # service:console, for the page Deployments.
  importIdentitySecret: ""  # service:import, for the page Import.
  mqttSecret: ""  # For the page Import.
  storage: {size: 10Gi, className: ""}  # Users, and uploads of up to 4 GB.
  service: {type: ClusterIP, annotations: {}}
  hostNames: []  # Names for its certificate besides those of the Service, such as that of a load balancer.
  postgres:  # For BI tools, at port 5432 of the console's Service.
    enabled: false
    dialect: postgresql  # or duckdb
  ingress:
    enabled: false
    className: ""
    host: ""  # The console is served at https://HOST/.
    tlsSecret: ""  # Empty if the ingress controller has the certificate.
    trustedProxies: ""  # Required: the network of the ingress controller's pods, such as 10.42.0.0/16.
    annotations: {}  # Uploads need a body size of 4 GB and no request buffering.
  resources:  # Measured: 343 MB at most. An import is a further process.
    requests: {cpu: 100m, memory: 384Mi}
    limits: {memory: 2Gi}

gateway:
  enabled: false
  replicas: 2
  identitySecret: ""  # Required. Issue it with --host and the name of the Service.
  mqttSecret: ""
  service: {type: ClusterIP, annotations: {}}
  resources:  # Assumed to be like the controller.
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 512Mi}

controller:
  enabled: false
  identitySecret: ""  # Required. Issue it with --host and the name of the Service.
  mqttSecret: ""
  storage: {size: 5Gi, className: ""}  # Revisions, releases and secrets. Back it up.
  service: {type: ClusterIP, annotations: {}}
  # Measured: 62 MB with 1,000 devices, and a short-lived process that reads the registry.
  # A rollout adds 7 kB for each device, so raise the limit if you raise `devices_max`.
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 512Mi}
