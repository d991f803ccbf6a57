{{- $name := .Release.Name }}
{{- $pods := printf "labelSelector: {matchLabels: {app: %q}}" $name }}
{{- range $zone := list "az1" "az2" "az3" }}
{{- with $.Values }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: {{ $name }}-{{ $zone }}}
spec:
  serviceName: {{ $name }}-machines
  updateStrategy: {type: OnDelete}  # otherwise a new image would restart all three zones at once
  selector: {matchLabels: {app: {{ quote $name }}, az: {{ $zone }}}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ quote .storage.size }}}}
        {{- with .storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
  template:
    metadata: {labels: {app: {{ quote $name }}, az: {{ $zone }}}}
    spec:
      serviceAccountName: {{ quote $name }}
      enableServiceLinks: false
      shareProcessNamespace: true  # the pod's init process then reaps exited processes
      terminationGracePeriodSeconds: 60
      {{- range $key, $value := pick . "imagePullSecrets" "nodeSelector" "tolerations" }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - { {{- $pods }}, topologyKey: kubernetes.io/hostname}
          {{- if .requireZones }}
            - { {{- $pods }}, topologyKey: topology.kubernetes.io/zone}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: { {{- $pods }}, topologyKey: topology.kubernetes.io/zone}
          {{- end }}
      containers:
        - name: machine
          image: {{ quote .image }}
          imagePullPolicy: {{ .imagePullPolicy }}
          args: {{ concat (list "--az" "$(AZ)" "--listen" "$(POD).$(DOMAIN)") .extraArgs | toJson }}
          env:
            - {name: AZ, valueFrom: {fieldRef: {fieldPath: "metadata.labels['az']"}}}
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: DOMAIN, value: {{ $name }}-machines.$(NAMESPACE).svc.{{ .clusterDomain }}}
            - {name: SIXFOLD_MACHINES, value: "{{ $name }}-az1-0.$(DOMAIN),{{ $name }}-az2-0.$(DOMAIN),{{ $name }}-az3-0.$(DOMAIN)"}
            - {name: SIXFOLD_INVITATIONS_SECRET, value: {{ $name }}-invitations}
          securityContext: {privileged: true}  # for /dev/fuse, and to mount
          resources: {{ toJson .resources }}
          readinessProbe:  # the writer answers through this pod
            exec: {command: [pg_isready, --host=127.0.0.1, --port=5440, --username=sixfold, --dbname=postgres]}
            periodSeconds: 5
            timeoutSeconds: 4
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: invitations, mountPath: /invitations}
            - {name: password, mountPath: /run/secrets/password, subPath: password}
      volumes:
        - {name: invitations, secret: {secretName: {{ $name }}-invitations, defaultMode: 256}}
        - {name: password, secret: {secretName: {{ .passwordSecret | default (print $name "-password") | quote }}, defaultMode: 256}}
{{- end }}
{{- end }}
