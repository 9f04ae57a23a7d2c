apiVersion: apps/v1
kind: Deployment
metadata: { name: shop }
spec:
  selector: { matchLabels: { app: shop } }
  template:
    metadata: { labels: { app: shop } }
    spec:
      containers:
        - name: shop
          image: e2e.local/web:docker
          resources: { requests: { cpu: 50m } }
        - { name: chat, image: "e2e.local/tools:1", command: [servers, chat], resources: { requests: { cpu: 1m } } }
---
apiVersion: v1
kind: Service
metadata: { name: shop }
spec:
  selector: { app: shop }
  ports: [{ name: http, port: 80, targetPort: 8080 }, { name: chat, port: 8081 }]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: { name: shop }
spec:
  tls: [{ hosts: [shop.example, "*.shop.example"], secretName: tls }]
  rules:
    - host: shop.example
      http: &shop
        paths: [{ path: /, pathType: Prefix, backend: { service: { name: shop, port: { number: 80 } } } }]
    - { host: "*.shop.example", http: *shop }
    - host: chat.shop.example
      http:
        paths: [{ path: /, pathType: Prefix, backend: { service: { name: shop, port: { name: chat } } } }]
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: { name: shop }
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: Deployment, name: shop }
  maxReplicas: 3
  behavior: { scaleDown: { stabilizationWindowSeconds: 0 } }
