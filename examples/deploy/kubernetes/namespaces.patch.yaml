# UNTRIED: this file has never run in Kubernetes.
#
# Allows the namespaces that `--image` and `--root` need. It removes the runtime's own filters, and
# gives the pod a user namespace instead. The volume must be a local file system, and not NFS.
# The program's network needs a writable /proc/sys/net, and the node's modules veth and bridge.
#
#   kubectl patch statefulset quorate --patch-file namespaces.patch.yaml
#   kubectl delete pod quorate-0

spec:
  template:
    spec:
      hostUsers: false
      containers:
        - name: replica
          securityContext:
            procMount: Unmasked
            seccompProfile: {type: Unconfined}
            appArmorProfile: {type: Unconfined}
