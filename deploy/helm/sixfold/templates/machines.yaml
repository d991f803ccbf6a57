{{- $name := .Release.Name }}
{{- $isMysql := eq (.Values.engine | default "postgres") "mysql" }}
{{- $pods := printf "labelSelector: {matchLabels: {app: %q}}" $name }}
{{- $password := .Values.passwordSecret | default (print $name "-password") }}
{{- $secrets := dict "password" $password "master-key" .Values.masterKeySecret "tls" .Values.tlsSecret }}
{{- /* A pod does not start while one of these keys is missing. */}}
{{- $items := dict "password" "[{key: password, path: password}]" "master-key" "[{key: key, path: key}]" "tls" "[{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]" }}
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
    metadata:
      labels: {app: {{ quote $name }}, az: {{ $zone }}}
      {{- with .podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      serviceAccountName: {{ quote $name }}
      enableServiceLinks: false
      shareProcessNamespace: true  # the pod's init process then reaps exited processes
      terminationGracePeriodSeconds: 60
      {{- range $key, $value := pick . "imagePullSecrets" "nodeSelector" "priorityClassName" "tolerations" }}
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
          {{- $args := list "--az" "$(AZ)" "--listen" "$(POD).$(DOMAIN)" }}
          {{- if eq (toString .readers) "false" }}
          {{- $args = append $args "--no-reader" }}
          {{- end }}
          {{- if .masterKeySecret }}
          {{- $args = append $args "--master-key-file=/secrets/master-key/key" }}
          {{- end }}
          {{- if .cacheVolume }}
          {{- $args = append $args "--cache-dir=/cache" }}
          {{- end }}
          {{- if and .tlsSecret $isMysql }}
          {{- $args = concat $args (list "--set=ssl_cert=/secrets/tls/tls.crt" "--set=ssl_key=/secrets/tls/tls.key") }}
          {{- else if .tlsSecret }}
          {{- $args = concat $args (list "--set=ssl_cert_file=/secrets/tls/tls.crt" "--set=ssl_key_file=/secrets/tls/tls.key") }}
          {{- end }}
          args: {{ concat $args .extraArgs | toJson }}
          env:
            - {name: AZ, valueFrom: {fieldRef: {fieldPath: "metadata.labels['az']"}}}
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: DOMAIN, value: {{ $name }}-machines.$(NAMESPACE).svc.{{ .clusterDomain }}}
            - {name: SIXFOLD_MACHINES, value: "{{ $name }}-az1-0.$(DOMAIN),{{ $name }}-az2-0.$(DOMAIN),{{ $name }}-az3-0.$(DOMAIN)"}
            - {name: SIXFOLD_INVITATIONS_SECRET, value: {{ $name }}-invitations}
            - {name: SIXFOLD_PASSWORD_SECRET, value: /secrets/password/password}
            - {name: SIXFOLD_SQL_NAMES, value: "{{ $name }},{{ $name }}.$(NAMESPACE),{{ $name }}.$(NAMESPACE).svc,{{ $name }}.$(NAMESPACE).svc.{{ .clusterDomain }}"}
            {{- if $isMysql }}
            - {name: SIXFOLD_ENGINE, value: mysql}
            {{- end }}
            {{- if eq (toString .copies) "3" }}
            - {name: SIXFOLD_COPIES, value: "3"}
            {{- end }}
            {{- if not (dig "limits" "memory" "" (.resources | default dict)) }}
            - {name: SIXFOLD_MEMORY_BYTES, valueFrom: {resourceFieldRef: {resource: requests.memory}}}
            {{- end }}
            {{- range .extraEnv }}
            - {{ toJson . }}
            {{- end }}
          {{- with .envFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          securityContext: {privileged: true}  # for /dev/fuse, and to mount
          resources: {{ toJson .resources }}
          startupProbe:  # this pod's copies count towards the writer's quorum; until then it is not ready, and never restarted
            exec: {command: [python, -P, -m, container.readiness]}
            periodSeconds: 3
            timeoutSeconds: 20
            failureThreshold: 2147483647
          readinessProbe:  # the writer or a reader answers through this pod
            exec:
              command:
                {{- if $isMysql }}
                # This waits for the server's greeting. `mysqladmin ping` would log in, and so resume a paused cluster.
                - bash
                - -c
                - for port in 5440 5441; do read -r -n 1 -t 2 </dev/tcp/127.0.0.1/$port && exit; done
                {{- else }}
                - sh
                - -c
                - for port in 5440 5441; do pg_isready -h 127.0.0.1 -p $port -U sixfold -d postgres -t 2 && exit; done
                {{- end }}
            periodSeconds: 5
            timeoutSeconds: 6
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: invitations, mountPath: /invitations}
            {{- range $key, $secret := $secrets }}
            {{- if $secret }}
            - {name: {{ $key }}, mountPath: /secrets/{{ $key }}}
            {{- end }}
            {{- end }}
            {{- if .cacheVolume }}
            - {name: local-cache, mountPath: /cache}
            {{- end }}
            {{- range .extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - {name: invitations, secret: {secretName: {{ $name }}-invitations, defaultMode: 256}}
        {{- range $key, $secret := $secrets }}
        {{- if $secret }}
        - {name: {{ $key }}, secret: {secretName: {{ quote $secret }}, defaultMode: 256, items: {{ get $items $key }}}}
        {{- end }}
        {{- end }}
        {{- with .cacheVolume }}
        - {{ merge (dict "name" "local-cache") . | toJson }}
        {{- end }}
        {{- range .extraVolumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
{{- end }}
