{{- $name := .Release.Name -}}
# The first pod puts a join token for each other pod into this Secret. Pods may do nothing else in Kubernetes.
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
rules: [{apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}-invitations], verbs: [patch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: {{ quote $name }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $name }}}
subjects: [{kind: ServiceAccount, name: {{ quote $name }}}]
