apiVersion: apps/v1
kind: Deployment
metadata: { name: issuer }
spec:
  selector: { matchLabels: { app: issuer } }
  template:
    metadata: { labels: { app: issuer } }
    spec:
      containers:
        - name: issuer
          image: e2e.local/tools:1
          command: [servers, issuer, "https://192.0.2.1:8443"]
          volumeMounts: [{ name: tls, mountPath: /tls }]
      volumes: [{ name: tls, secret: { secretName: tls } }]
---
apiVersion: v1
kind: Service
metadata: { name: issuer }
spec:
  type: LoadBalancer
  selector: { app: issuer }
  ports: [{ port: 8443, targetPort: 8443 }]
