# Serves a page from its volume, with a line for each start.
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: notes }
spec:
  selector: { matchLabels: { app: notes } }
  template:
    metadata: { labels: { app: notes } }
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: { runAsUser: 65534 }
      containers:
        - name: notes
          image: e2e.local/web:docker
          command: [sh, -c, "echo started >>/data/index.html; exec httpd -f -p 8080 -h /data"]
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
---
apiVersion: v1
kind: Service
metadata: { name: notes }
spec:
  type: LoadBalancer
  selector: { app: notes }
  ports: [{ port: 80, targetPort: 8080 }]
