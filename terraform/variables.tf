variable "name" {
  description = "Name of the cluster. Another name removes the cluster with its data, and creates a new one."
  type        = string
  default     = "kayak"
}

variable "config" {
  description = "The text of cluster.yaml."
  type        = string
  default     = "{}"
}

variable "command" {
  description = "Program and arguments that run kayak; as root, unless the configuration has `machines` or `driver`."
  type        = list(string)
  default     = ["kayak"]
}
