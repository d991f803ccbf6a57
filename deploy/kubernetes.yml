# Rendered from deploy/helm/sixfold by `make manifest`. docs/operate/kubernetes.md explains it.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: "sixfold"}
spec:
  selector: {matchLabels: {app: "sixfold"}}
  maxUnavailable: 1
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: "sixfold"}
---
# The first pod puts a join token for each other pod into this Secret. Pods may also watch each other's addresses, and do nothing else in Kubernetes.
apiVersion: v1
kind: Secret
metadata: {name: sixfold-invitations}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: "sixfold"}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [sixfold-invitations], verbs: [patch]}
  - {apiGroups: [""], resources: [pods], resourceNames: [sixfold-az1-0, sixfold-az2-0, sixfold-az3-0], verbs: [watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: "sixfold"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: "sixfold"}
subjects: [{kind: ServiceAccount, name: "sixfold"}]
---
# Clients connect here. Every pod forwards them to the writer (5440) or to a reader (5441).
apiVersion: v1
kind: Service
metadata:
  name: "sixfold"
spec:
  selector: {app: "sixfold"}
  ports: [{name: writer, port: 5440}, {name: readers, port: 5441}]
---
# Gives each pod a name that outlasts its IP address. Pods must find each other before they are ready.
apiVersion: v1
kind: Service
metadata: {name: sixfold-machines}
spec:
  selector: {app: "sixfold"}
  clusterIP: None
  publishNotReadyAddresses: true
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: sixfold-az1}
spec:
  serviceName: sixfold-machines
  updateStrategy: {type: OnDelete}  # otherwise a new image would restart all three zones at once
  selector: {matchLabels: {app: "sixfold", az: az1}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: "50Gi"}}
  template:
    metadata:
      labels: {app: "sixfold", az: az1}
    spec:
      serviceAccountName: "sixfold"
      enableServiceLinks: false
      shareProcessNamespace: true  # the pod's init process then reaps exited processes
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {labelSelector: {matchLabels: {app: "sixfold"}}, topologyKey: kubernetes.io/hostname}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {labelSelector: {matchLabels: {app: "sixfold"}}, topologyKey: topology.kubernetes.io/zone}
      containers:
        - name: machine
          image: "sixfold-machine"
          imagePullPolicy: IfNotPresent
          args: ["--az","$(AZ)","--listen","$(POD).$(DOMAIN)"]
          env:
            - {name: AZ, valueFrom: {fieldRef: {fieldPath: "metadata.labels['az']"}}}
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: DOMAIN, value: sixfold-machines.$(NAMESPACE).svc.cluster.local}
            - {name: SIXFOLD_MACHINES, value: "sixfold-az1-0.$(DOMAIN),sixfold-az2-0.$(DOMAIN),sixfold-az3-0.$(DOMAIN)"}
            - {name: SIXFOLD_INVITATIONS_SECRET, value: sixfold-invitations}
            - {name: SIXFOLD_PASSWORD_SECRET, value: /secrets/password/password}
            - {name: SIXFOLD_SQL_NAMES, value: "sixfold,sixfold.$(NAMESPACE),sixfold.$(NAMESPACE).svc,sixfold.$(NAMESPACE).svc.cluster.local"}
            - {name: SIXFOLD_MEMORY_BYTES, valueFrom: {resourceFieldRef: {resource: requests.memory}}}
          securityContext: {privileged: true}  # for /dev/fuse, and to mount
          resources: {"requests":{"cpu":"1","memory":"2Gi"}}
          startupProbe:  # this pod's copies count towards the writer's quorum; until then it is not ready, and never restarted
            exec: {command: [python, -P, -m, container.readiness]}
            periodSeconds: 3
            timeoutSeconds: 20
            failureThreshold: 2147483647
          readinessProbe:  # the writer or a reader answers through this pod
            exec:
              command:
                - sh
                - -c
                - for port in 5440 5441; do pg_isready -h 127.0.0.1 -p $port -U sixfold -d postgres -t 2 && exit; done
            periodSeconds: 5
            timeoutSeconds: 6
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: invitations, mountPath: /invitations}
            - {name: password, mountPath: /secrets/password}
      volumes:
        - {name: invitations, secret: {secretName: sixfold-invitations, defaultMode: 256}}
        - {name: password, secret: {secretName: "sixfold-password", defaultMode: 256, items: [{key: password, path: password}]}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: sixfold-az2}
spec:
  serviceName: sixfold-machines
  updateStrategy: {type: OnDelete}  # otherwise a new image would restart all three zones at once
  selector: {matchLabels: {app: "sixfold", az: az2}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: "50Gi"}}
  template:
    metadata:
      labels: {app: "sixfold", az: az2}
    spec:
      serviceAccountName: "sixfold"
      enableServiceLinks: false
      shareProcessNamespace: true  # the pod's init process then reaps exited processes
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {labelSelector: {matchLabels: {app: "sixfold"}}, topologyKey: kubernetes.io/hostname}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {labelSelector: {matchLabels: {app: "sixfold"}}, topologyKey: topology.kubernetes.io/zone}
      containers:
        - name: machine
          image: "sixfold-machine"
          imagePullPolicy: IfNotPresent
          args: ["--az","$(AZ)","--listen","$(POD).$(DOMAIN)"]
          env:
            - {name: AZ, valueFrom: {fieldRef: {fieldPath: "metadata.labels['az']"}}}
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: DOMAIN, value: sixfold-machines.$(NAMESPACE).svc.cluster.local}
            - {name: SIXFOLD_MACHINES, value: "sixfold-az1-0.$(DOMAIN),sixfold-az2-0.$(DOMAIN),sixfold-az3-0.$(DOMAIN)"}
            - {name: SIXFOLD_INVITATIONS_SECRET, value: sixfold-invitations}
            - {name: SIXFOLD_PASSWORD_SECRET, value: /secrets/password/password}
            - {name: SIXFOLD_SQL_NAMES, value: "sixfold,sixfold.$(NAMESPACE),sixfold.$(NAMESPACE).svc,sixfold.$(NAMESPACE).svc.cluster.local"}
            - {name: SIXFOLD_MEMORY_BYTES, valueFrom: {resourceFieldRef: {resource: requests.memory}}}
          securityContext: {privileged: true}  # for /dev/fuse, and to mount
          resources: {"requests":{"cpu":"1","memory":"2Gi"}}
          startupProbe:  # this pod's copies count towards the writer's quorum; until then it is not ready, and never restarted
            exec: {command: [python, -P, -m, container.readiness]}
            periodSeconds: 3
            timeoutSeconds: 20
            failureThreshold: 2147483647
          readinessProbe:  # the writer or a reader answers through this pod
            exec:
              command:
                - sh
                - -c
                - for port in 5440 5441; do pg_isready -h 127.0.0.1 -p $port -U sixfold -d postgres -t 2 && exit; done
            periodSeconds: 5
            timeoutSeconds: 6
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: invitations, mountPath: /invitations}
            - {name: password, mountPath: /secrets/password}
      volumes:
        - {name: invitations, secret: {secretName: sixfold-invitations, defaultMode: 256}}
        - {name: password, secret: {secretName: "sixfold-password", defaultMode: 256, items: [{key: password, path: password}]}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: sixfold-az3}
spec:
  serviceName: sixfold-machines
  updateStrategy: {type: OnDelete}  # otherwise a new image would restart all three zones at once
  selector: {matchLabels: {app: "sixfold", az: az3}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: "50Gi"}}
  template:
    metadata:
      labels: {app: "sixfold", az: az3}
    spec:
      serviceAccountName: "sixfold"
      enableServiceLinks: false
      shareProcessNamespace: true  # the pod's init process then reaps exited processes
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {labelSelector: {matchLabels: {app: "sixfold"}}, topologyKey: kubernetes.io/hostname}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {labelSelector: {matchLabels: {app: "sixfold"}}, topologyKey: topology.kubernetes.io/zone}
      containers:
        - name: machine
          image: "sixfold-machine"
          imagePullPolicy: IfNotPresent
          args: ["--az","$(AZ)","--listen","$(POD).$(DOMAIN)"]
          env:
            - {name: AZ, valueFrom: {fieldRef: {fieldPath: "metadata.labels['az']"}}}
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: DOMAIN, value: sixfold-machines.$(NAMESPACE).svc.cluster.local}
            - {name: SIXFOLD_MACHINES, value: "sixfold-az1-0.$(DOMAIN),sixfold-az2-0.$(DOMAIN),sixfold-az3-0.$(DOMAIN)"}
            - {name: SIXFOLD_INVITATIONS_SECRET, value: sixfold-invitations}
            - {name: SIXFOLD_PASSWORD_SECRET, value: /secrets/password/password}
            - {name: SIXFOLD_SQL_NAMES, value: "sixfold,sixfold.$(NAMESPACE),sixfold.$(NAMESPACE).svc,sixfold.$(NAMESPACE).svc.cluster.local"}
            - {name: SIXFOLD_MEMORY_BYTES, valueFrom: {resourceFieldRef: {resource: requests.memory}}}
          securityContext: {privileged: true}  # for /dev/fuse, and to mount
          resources: {"requests":{"cpu":"1","memory":"2Gi"}}
          startupProbe:  # this pod's copies count towards the writer's quorum; until then it is not ready, and never restarted
            exec: {command: [python, -P, -m, container.readiness]}
            periodSeconds: 3
            timeoutSeconds: 20
            failureThreshold: 2147483647
          readinessProbe:  # the writer or a reader answers through this pod
            exec:
              command:
                - sh
                - -c
                - for port in 5440 5441; do pg_isready -h 127.0.0.1 -p $port -U sixfold -d postgres -t 2 && exit; done
            periodSeconds: 5
            timeoutSeconds: 6
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: invitations, mountPath: /invitations}
            - {name: password, mountPath: /secrets/password}
      volumes:
        - {name: invitations, secret: {secretName: sixfold-invitations, defaultMode: 256}}
        - {name: password, secret: {secretName: "sixfold-password", defaultMode: 256, items: [{key: password, path: password}]}}
