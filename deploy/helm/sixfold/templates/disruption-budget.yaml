apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: {{ quote .Release.Name }}}
spec:
  selector: {matchLabels: {app: {{ quote .Release.Name }}}}
  maxUnavailable: 1
