output "kubeconfig_command" {
  description = "Prints the administrator's kubeconfig. Its key is not stored in Terraform's state."
  value       = concat(terraform_data.cluster.input, ["kubeconfig", "--print"])
  depends_on  = [terraform_data.up]
}
