output "kubeconfig_command" {
  description = "Prints the administrator's kubeconfig. Its key is not stored in Terraform's state."
  value       = concat(local.command, ["kubeconfig", "--print"])
  depends_on  = [terraform_data.up]
}
