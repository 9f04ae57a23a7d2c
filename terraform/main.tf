terraform {
  required_version = ">= 1.4"
}

locals {
  command = concat(var.command, ["--cluster", var.name])
  # Runs the arguments that follow, with $CONFIG on their standard input.
  with_config = ["sh", "-c", "printf %s \"$CONFIG\" | \"$@\"", "sh"]
}

# Two resources, so that a changed configuration or a failed `up` never removes the cluster.
resource "terraform_data" "cluster" {
  triggers_replace = var.name
  # A provisioner of `destroy` sees nothing but the state, and a new runner needs the configuration to find the machines.
  input = { command = concat(local.with_config, local.command), config = var.config }

  # The state of an earlier version of this module has only kayak's command, as a list.
  provisioner "local-exec" {
    when        = destroy
    interpreter = concat(try(self.input.command, concat(["sh", "-c", "echo {} | \"$@\"", "sh"], self.input)), ["down", "--yes"])
    command     = "--config=-"
    environment = { CONFIG = try(self.input.config, "") }
  }
}

resource "terraform_data" "up" {
  triggers_replace = [terraform_data.cluster.id, var.config]

  provisioner "local-exec" {
    interpreter = concat(local.with_config, local.command, ["up"])
    command     = "--config=-"
    environment = { CONFIG = var.config }
  }
}
