# Three nodes in Kubernetes; applications connect to leto:5379. First create their secret:
#   leto certs etc leto leto-0.leto-nodes leto-1.leto-nodes leto-2.leto-nodes
#   openssl rand -hex 32 >etc/password; openssl rand -hex 32 >etc/secret
#   kubectl create secret generic leto --from-file=etc/password --from-file=etc/secret \
#     --from-file=etc/ca.crt --from-file=etc/node.crt --from-file=etc/node.key
# Check the cluster: kubectl exec leto-0 -- leto status
# Make a backup: kubectl exec leto-0 -- leto backup /backups/leto.backup
# Restore that file, or /backups/archive with --before TIME. The old files move to a subdirectory:
#   kubectl scale statefulset leto --replicas 0 && kubectl wait pod -l app=leto --for delete
#   for pod in leto-0 leto-1 leto-2; do
#     sed s/leto-0/$pod/ maintenance.yaml | kubectl apply -f -
#     kubectl wait pod $pod-maintenance --for condition=Ready --timeout 5m
#     kubectl exec $pod-maintenance -- sh -c \
#       'cd /var/lib/leto && find . -maxdepth 1 -type f -exec mv -t "$(mktemp -d old.XXXX)" {} +'
#   done
#   kubectl exec leto-0-maintenance -- leto restore /backups/leto.backup -raftdir /var/lib/leto -id leto-0
#   kubectl delete pod -l app=leto-maintenance && kubectl scale statefulset leto --replicas 3
# To keep one node stopped, as `leto recover` may ask, let its pod wait in the init container:
#   kubectl create configmap leto-stopped --from-literal leto-1=yes && kubectl delete pod leto-1
#   kubectl exec leto-1 -c stopped -- leto recover --set-aside /var/lib/leto   # or other commands
#   kubectl delete configmap leto-stopped && kubectl delete pod leto-1         # start it again
apiVersion: v1
kind: Service
metadata: {name: leto}
spec:
  selector: {app: leto}
  ports: [{name: client, port: 5379}]
---
apiVersion: v1
kind: Service
metadata: {name: leto-nodes}
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # nodes need each other to become ready
  selector: {app: leto}
  ports: [{name: client, port: 5379}, {name: peer, port: 15379}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: leto}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow  # a pod that is not ready must not block a drain
  selector: {matchLabels: {app: leto}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: leto}
spec:
  serviceName: leto-nodes
  replicas: 3
  podManagementPolicy: Parallel  # the first pod cannot become ready alone
  selector: {matchLabels: {app: leto}}
  template:
    metadata: {labels: {app: leto}}
    spec:
      securityContext:
        runAsUser: 1000
        runAsNonRoot: true
        fsGroup: 1000
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: leto}}}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: leto}}
      containers:
        - name: leto
          # Build examples/deploy/Dockerfile, push the image to your registry, and name it here.
          image: &image registry.example.com/leto:0.6.0
          imagePullPolicy: IfNotPresent
          securityContext: &restrictions
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources: &resources {requests: {cpu: "1", memory: 2Gi}, limits: {memory: 2Gi}}
          env: &settings
            - {name: LETO_ID, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: LETO_ADVERTISE, value: $(LETO_ID).leto-nodes}
            - {name: LETO_JOIN, value: "leto-0.leto-nodes,leto-1.leto-nodes,leto-2.leto-nodes"}
            - {name: LETO_WRITES, value: forward}
            # The next three are the settings of docs/how-to/connect-an-application.md.
            # LETO_STANDALONE excludes clients of Redis Cluster; remove it if you use those.
            - {name: LETO_STANDALONE, value: "yes"}
            - {name: LETO_OVERLOAD_POLICY, value: wait}
            - {name: LETO_LEADER_WAIT, value: 6s}  # then connections close, and a client may repeat its write
            - {name: LETO_ARCHIVE, value: /backups/archive}
            - {name: LETO_HTTP, value: ":9379"}
            - {name: LETO_REQUIREPASS, value: "file:/etc/leto/password"}
            - {name: LETO_SECRET, value: "file:/etc/leto/secret"}
            - {name: LETO_TLS_CERT, value: /etc/leto/node.crt}
            - {name: LETO_TLS_KEY, value: /etc/leto/node.key}
            - {name: LETO_TLS_CA, value: /etc/leto/ca.crt}
          # A node is ready while it stores and serves. With a full disk, it stays ready for deletions.
          readinessProbe: {httpGet: {path: /readyz, port: 9379}, periodSeconds: 5}
          startupProbe: {httpGet: {path: /healthz, port: 9379}, failureThreshold: 100}
          # /healthz fails only if the process hangs, and not when the cluster has no leader.
          livenessProbe: {httpGet: {path: /healthz, port: 9379}, timeoutSeconds: 5, failureThreshold: 12}
          volumeMounts: &mounts
            - {name: data, mountPath: /var/lib/leto}
            - {name: backups, mountPath: /backups}
            - {name: files, mountPath: /etc/leto, readOnly: true}
            - {name: stopped, mountPath: /etc/leto-stopped, readOnly: true}
      initContainers:
        - name: stopped
          image: *image
          command: [sh, -c, 'trap "exit 1" TERM; while [ -e "/etc/leto-stopped/$LETO_ID" ]; do sleep 1; done']
          securityContext: *restrictions
          resources: *resources
          env: *settings
          volumeMounts: *mounts
      volumes:
        - {name: stopped, configMap: {name: leto-stopped, optional: true}}
        - {name: files, secret: {secretName: leto, defaultMode: 0440}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Gi}}}
    - metadata: {name: backups}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 50Gi}}}
