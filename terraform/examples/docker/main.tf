# One node on a Docker host that listens with TLS. The certificates are in ~/.docker or $DOCKER_CERT_PATH.

variable "host" {
  description = "Name or address of the Docker host."
  type        = string
}

variable "egress" {
  description = "Whether pods reach addresses outside the cluster."
  type        = bool
  default     = true
}

variable "pod_security" {
  description = "The Pod Security Standard of namespaces without one."
  type        = string
  default     = "baseline"
}

module "cluster" {
  source = "../.."
  name   = "home"
  config = yamlencode({
    profile     = "home"
    podSecurity = var.pod_security
    network     = { egress = var.egress }
    machines    = [{ name = "server", connect = "docker://${var.host}", controllers = 1 }]
  })
}
