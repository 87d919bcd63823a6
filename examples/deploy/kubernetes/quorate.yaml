# UNTRIED: this file has never run in Kubernetes.
#
# One member of a cluster. Build the image from Dockerfile.programs, and name it below, twice. The
# pod forbids namespaces, so a chain with a program needs `--agree trace`. For an image or a root,
# also apply namespaces.patch.yaml.
#
#   kubectl apply --filename quorate.yaml
#   kubectl exec --stdin --tty quorate-0 --container setup -- sh
#
# In that shell, create the member in /volume/replica, with its certificate, as docs/guide/setup.md
# says. Its host name must lead to the service `quorate-public`. Then run `touch /volume/configured`.
#
# Never scale this up, force-delete its pod, or restore its volume from a snapshot. Each could make
# the member sign conflicting votes.

apiVersion: v1
kind: Service
metadata:
  name: quorate
spec:
  clusterIP: None
  # A replica is ready only once its peers reach it.
  publishNotReadyAddresses: true
  selector: {app: quorate}
  ports:
    - {name: links, port: 7600}
---
apiVersion: v1
kind: Service
metadata:
  name: quorate-public
spec:
  type: LoadBalancer
  # The gateway limits clients by their addresses, so it must see them.
  externalTrafficPolicy: Local
  publishNotReadyAddresses: true
  selector: {app: quorate}
  ports:
    - {name: gateway, port: 7400}
    - {name: links, port: 7600}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
spec:
  serviceName: quorate
  replicas: 1
  # A rolling update would wait forever for a pod that is not ready. Delete the pod instead.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app: quorate}
  template:
    metadata:
      labels: {app: quorate}
    spec:
      automountServiceAccountToken: false
      # The services' names would otherwise give variables that begin with QUORATE_.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 20
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        # Otherwise each mount makes the keys group-writable, and the replica refuses them (key-mode).
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: setup
          image: registry.example/quorate
          workingDir: /volume
          # The program's folders must not inherit the volume's set-group-id bit.
          command:
            - sh
            - -ec
            - mkdir -p replica; chmod g-s replica; until [ -e configured ]; do sleep 2; done
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: &mounts
            - {name: member, mountPath: /volume}
            - {name: tmp, mountPath: /tmp}
      containers:
        - name: replica
          image: registry.example/quorate
          args: [--output, json, start, --config, /volume/replica/quorate.toml]
          # Add what your program needs; see docs/reference/limits.md.
          resources:
            requests: {memory: 2Gi}
          securityContext: *restricted
          volumeMounts: *mounts
          # Do not use this as a liveness probe, which would interrupt a long replay.
          readinessProbe:
            exec:
              command: [/quorate, status, --check, "http://127.0.0.1:7500"]
            timeoutSeconds: 5
      volumes:
        - {name: tmp, emptyDir: {}}
  # The replica writes to keys/, so that folder is on this volume, and cannot be a Secret.
  volumeClaimTemplates:
    - metadata:
        name: member
      spec:
        accessModes: [ReadWriteOncePod]
        resources:
          requests: {storage: 20Gi}
