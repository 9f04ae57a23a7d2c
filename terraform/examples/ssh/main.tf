# Three machines that `ssh` reaches, each with a controller.

variable "machines" {
  description = "How kayak connects to each machine, such as { attic = \"ssh://root@192.0.2.10\" }."
  type        = map(string)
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
    podSecurity = var.pod_security
    network     = { egress = var.egress }
    machines    = [for name, connect in var.machines : { name = name, connect = connect, controllers = 1 }]
  })
}
