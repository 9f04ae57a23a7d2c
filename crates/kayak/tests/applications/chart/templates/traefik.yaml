# The objects that the charts of ingress controllers have.
apiVersion: apps/v1
kind: Deployment
metadata: { name: traefik }
spec:
  selector: { matchLabels: { app: traefik } }
  template:
    metadata: { labels: { app: traefik } }
    spec:
      serviceAccountName: traefik
      containers:
        - name: traefik
          image: e2e.local/tools:1
          command: [traefik, "--entrypoints.web.address=:8000", --global.checknewversion=false]
          args: ["--providers.kubernetesingress.ingressendpoint.publishedservice={{ .Release.Namespace }}/traefik"]
---
apiVersion: v1
kind: Service
metadata: { name: traefik }
spec:
  type: LoadBalancer
  selector: { app: traefik }
  ports: [{ port: 8000, targetPort: 8000 }]
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: traefik }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: traefik }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin }
subjects: [{ kind: ServiceAccount, name: traefik, namespace: "{{ .Release.Namespace }}" }]
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: { name: traefik }
spec: { controller: traefik.io/ingress-controller }
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: { name: other }
spec:
  ingressClassName: traefik
  rules:
    - host: other.example
      http:
        paths: [{ path: /, pathType: Prefix, backend: { service: { name: shop, port: { number: 80 } } } }]
