# docs/operate/kubernetes.md explains the chart. The names of all objects begin with the release's name.

# postgres or mysql. It applies only to a new deployment, so give the same value in every upgrade.
engine: postgres

# 6 or 3. It applies only to a new deployment; `sixfold nodes set --copies` changes an existing one.
copies: 6

# With false, a new deployment has only a writer, which a new instance replaces if its pod is lost.
readers: true

# The image of `docker build -f deploy/Dockerfile --target machine`. A change takes effect as you delete each pod.
image: sixfold-machine
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# An existing Secret with the key `password`. Default: RELEASE-password.
passwordSecret: ""

# An existing Secret with the key `key`: the master key of an encrypted deployment. Set it before the first start.
masterKeySecret: ""

# An existing Secret of the type kubernetes.io/tls: the engines' certificate, instead of one from the deployment's CA.
tlsSecret: ""

# More environment. For a bucket's credentials: envFrom: [{secretRef: {name: NAME}}].
extraEnv: []
envFrom: []

extraVolumes: []
extraVolumeMounts: []
podAnnotations: {}
priorityClassName: ""

# More options for `sixfold up`, such as [--set, max_connections=200].
extraArgs: []

# The claim of each pod, for a third of the copies. Kubernetes refuses to change these after the installation.
storage:
  size: 50Gi
  className: ""

# A volume source on a separate disk for local caches and readers' overlays, such as {emptyDir: {}} on nodes with NVMe.
# When you remove it, add --cache-dir=off to extraArgs.
cacheVolume: {}

# The engine sizes its buffers by the memory limit, or else by the request.
resources:
  requests: {cpu: "1", memory: 2Gi}

# Pods never share a node. With true, they never share a zone either.
requireZones: false
nodeSelector: {}
tolerations: []

# The Service for clients.
service:
  type: ClusterIP
  annotations: {}
  loadBalancerSourceRanges: []

# A machine is identified by its DNS name, so do not change this after the installation.
clusterDomain: cluster.local
