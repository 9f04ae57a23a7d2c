use crate::config::ExtraArgs;

/// The cipher suites for TLS 1.2 with forward secrecy and authenticated encryption. TLS 1.3 has no others.
pub(crate) const STRONG_CIPHERS: [&str; 6] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];

/// Builds a command with `--flag=value` arguments. An empty value gives a bare `--flag`.
pub(super) fn flags(program: &str, flags: &[(&str, &str)]) -> Vec<String> {
    let render = |&(name, value): &(&str, &str)| {
        if value.is_empty() { format!("--{name}") } else { format!("--{name}={value}") }
    };
    std::iter::once(program.to_owned()).chain(flags.iter().map(render)).collect()
}

/// Replaces the values of flags that the command has, and appends the others.
pub(crate) fn set_flags(command: &mut Vec<String>, extra: &ExtraArgs) {
    for (name, value) in extra {
        set_flag(command, name, value.values());
    }
}

/// Sets one flag, once per value.
pub(super) fn set_flag<Value: std::fmt::Display>(command: &mut Vec<String>, name: &str, values: &[Value]) {
    let flag = format!("--{name}");
    let is_it = |argument: &String| {
        argument.strip_prefix(&flag).is_some_and(|rest| rest.is_empty() || rest.starts_with('='))
    };
    let place = command.iter().position(is_it).unwrap_or(command.len());
    command.retain(|argument| !is_it(argument));
    command.splice(place..place, values.iter().map(|value| format!("{flag}={value}")));
}
