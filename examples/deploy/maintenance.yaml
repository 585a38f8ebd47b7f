# A pod with the volumes of leto-0, in which to run `leto restore` while the StatefulSet is scaled
# to zero. docs/how-to/run-on-kubernetes.md has the commands.
apiVersion: v1
kind: Pod
metadata: {name: leto-0-maintenance, labels: {app: leto-maintenance}}
spec:
  terminationGracePeriodSeconds: 0
  securityContext:
    runAsUser: 1000
    runAsNonRoot: true
    fsGroup: 1000
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: leto
      image: registry.example.com/leto:0.13.0  # the image of the StatefulSet
      command: [sleep, infinity]
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      resources: {requests: {memory: 2Gi}, limits: {memory: 2Gi}}
      volumeMounts:
        - {name: data, mountPath: /var/lib/leto}
        - {name: backups, mountPath: /backups}
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: data-leto-0}}
    - {name: backups, persistentVolumeClaim: {claimName: backups-leto-0}}
