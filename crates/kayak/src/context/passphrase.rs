//! Asks for secrets on the terminal.

use kayak_core::pki::Secret;

use crate::error::CommandError;

pub fn ask_passphrase(prompt: &str) -> Result<Secret, CommandError> {
    let terminal = console::Term::stderr();
    if !terminal.is_term() {
        return Err(CommandError::usage("there is no terminal to ask for a passphrase")
            .hint("use `--passphrase-file FILE`"));
    }
    terminal.write_str(prompt)?;
    Ok(Secret::new(terminal.read_secure_line()?))
}
