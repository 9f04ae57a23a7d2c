# What applications of a home server expect of a node.
apiVersion: v1
kind: Pod
metadata: { name: home, labels: { app: home } }
spec:
  terminationGracePeriodSeconds: 0
  containers:
    - name: home
      image: e2e.local/web:docker
      volumeMounts:
        - { name: disk, mountPath: /disk, mountPropagation: HostToContainer }
        - { name: photos, mountPath: /photos }
        - { name: stick, mountPath: /stick }
        - { name: localtime, mountPath: /etc/localtime }
        - { name: tun, mountPath: /tun }
        - { name: fuse, mountPath: /fuse }
        - { name: runtime, mountPath: /runtime }
  volumes:
    - { name: photos, hostPath: { path: /home } }
    - { name: disk, hostPath: { path: /media } }
    - { name: stick, hostPath: { path: /dev/stick } }
    - { name: localtime, hostPath: { path: /etc/localtime, type: File } }
    - { name: tun, hostPath: { path: /dev/net/tun, type: CharDevice } }
    - { name: fuse, hostPath: { path: /dev/fuse, type: CharDevice } }
    - { name: runtime, hostPath: { path: /var/run/containerd/containerd.sock, type: Socket } }
---
# Needs longer to close than a node gives its other processes, and needs its sidecar meanwhile.
apiVersion: v1
kind: Pod
metadata: { name: database }
spec:
  terminationGracePeriodSeconds: 60
  initContainers:
    - name: sidecar
      image: e2e.local/web:docker
      restartPolicy: Always
      command: [sh, -c, "trap 'echo sidecar >>/data/log; exit' TERM; sleep 9999 & wait"]
      volumeMounts: [{ name: data, mountPath: /data }]
  containers:
    - name: database
      image: e2e.local/web:docker
      command: [sh, -c, "trap 'echo TERM >>/data/log; sleep 5; echo closed >>/data/log; exit' TERM; sleep 9999 & wait"]
      lifecycle: { preStop: { exec: { command: [sh, -c, "echo preStop >>/data/log"] } } }
      volumeMounts: [{ name: data, mountPath: /data }]
  volumes: [{ name: data, hostPath: { path: /srv/e2e-database, type: DirectoryOrCreate } }]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: { name: driver }
spec:
  selector: { matchLabels: { app: driver } }
  template:
    metadata: { labels: { app: driver } }
    spec:
      containers:
        - name: driver
          image: e2e.local/web:docker
          command: [sh, -c, "trap 'echo driver >>/data/log; exit' TERM; sleep 9999 & wait"]
          volumeMounts: [{ name: data, mountPath: /data }]
      volumes:
        - { name: data, hostPath: { path: /srv/e2e-database, type: DirectoryOrCreate } }
        - { name: stick, hostPath: { path: /dev/e2e-other } }
---
apiVersion: v1
kind: Pod
metadata: { name: crashing }
spec:
  containers: [{ name: crashing, image: "e2e.local/web:docker", command: [sh, -c, "exit 1"] }]
---
# Stands for a component of kayak.
apiVersion: v1
kind: Pod
metadata: { name: crashing, namespace: kube-system, labels: { app.kubernetes.io/managed-by: kayak } }
spec:
  containers: [{ name: crashing, image: "e2e.local/web:docker", command: [sh, -c, "exit 1"] }]
---
# Leads to CoreDNS by the label that charts select.
apiVersion: v1
kind: Service
metadata: { name: lan-dns, namespace: kube-system }
spec:
  type: LoadBalancer
  selector: { k8s-app: kube-dns }
  ports: [{ protocol: UDP, port: 5353, targetPort: 53 }]
