{{- $name := .Release.Name -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,47}$" $name) }}
{{- fail "the release's name is part of host names: use up to 48 lower-case letters, digits and hyphens, and begin with a letter" }}
{{- end -}}
# Clients connect here. Every pod forwards them to the writer (5440) or to a reader (5441).
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $name }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- if ne .Values.service.type "ClusterIP" }}
  type: {{ .Values.service.type }}
  {{- end }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector: {app: {{ quote $name }}}
  ports: [{name: writer, port: 5440}, {name: readers, port: 5441}]
---
# Gives each pod a name that outlasts its IP address. Pods must find each other before they are ready.
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}-machines}
spec:
  selector: {app: {{ quote $name }}}
  clusterIP: None
  publishNotReadyAddresses: true
