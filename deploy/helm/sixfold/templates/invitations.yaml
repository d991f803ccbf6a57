{{- $name := .Release.Name -}}
# The first pod puts a join token for each other pod into this Secret. Pods may also watch each other's addresses, and do nothing else in Kubernetes.
apiVersion: v1
kind: Secret
metadata: {name: {{ $name }}-invitations}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: {{ quote $name }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: {{ quote $name }}}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}-invitations], verbs: [patch]}
  - {apiGroups: [""], resources: [pods], resourceNames: [{{ $name }}-az1-0, {{ $name }}-az2-0, {{ $name }}-az3-0], verbs: [watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: {{ quote $name }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $name }}}
subjects: [{kind: ServiceAccount, name: {{ quote $name }}}]
