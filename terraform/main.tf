terraform {
  required_version = ">= 1.4"
}

# Two resources, so that a changed configuration or a failed `up` never removes the cluster.
resource "terraform_data" "cluster" {
  triggers_replace = var.name
  input            = concat(var.command, ["--cluster", var.name])

  provisioner "local-exec" {
    when        = destroy
    interpreter = concat(self.input, ["down"])
    command     = "--yes"
  }
}

resource "terraform_data" "up" {
  triggers_replace = [terraform_data.cluster.id, var.config]

  provisioner "local-exec" {
    interpreter = concat(["sh", "-c", "printf %s \"$CONFIG\" | \"$@\"", "sh"], terraform_data.cluster.input, ["up"])
    command     = "--config=-"
    environment = { CONFIG = var.config }
  }
}
