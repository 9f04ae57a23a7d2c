# Runs $script as root. The shell reads this from its standard input, as one block: nothing else may arrive before a line
# that begins with "kayak:" asks for it.
{
    echo "kayak: hello"
    [ "$(id -u)" = 0 ] && exec sh -c "$script"
    command -v sudo > /dev/null || { echo "the user is not root, and there is no sudo" >&2; exit 1; }
    sudo -k -n true 2> /dev/null && exec sudo -n sh -c "$script"
    # After a wrong password, sudo would read the next line, and wait for it for ever.
    echo "kayak: password"
    IFS= read -r password
    printf '%s\n' "$password" | sudo -k -S -p '' true || exit 1
    echo "kayak: password"
    exec sudo -k -S -p '' sh -c "$script"
}
