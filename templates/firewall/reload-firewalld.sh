# firewalld loads a policy only when it is reloaded, which discards all changes that were made without --permanent.
reload_firewalld() {
    runtime_settings >"$state.before"
    firewall-cmd --reload >/dev/null
    runtime_settings >"$state.after"
    grep -vxFf "$state.before" "$state.after" | sed 's/ --add-/ --remove-/' | change_settings
    grep -vxFf "$state.after" "$state.before" | change_settings
    rm "$state.before" "$state.after"
}
# Prints each setting as the arguments that add it, quoted for xargs. A reload already keeps the zones' interfaces.
runtime_settings() {
    firewall-cmd --list-all-zones | as_arguments zone
    firewall-cmd --list-all-policies | as_arguments policy | sed '/^--policy=kubeboot[ -]/d'
    firewall-cmd --direct --get-all-chains | sed -n 's/^./--direct --add-chain &/p'
    firewall-cmd --direct --get-all-rules | sed -n 's/^./--direct --add-rule &/p'
    for name in $(firewall-cmd --get-ipsets); do
        firewall-cmd --ipset="$name" --get-entries | sed -n "s|^.|--ipset=$name --add-entry=&|p"
    done
}
as_arguments() { # zone|policy
    awk -v kind="$1" '
        /^[^ \t]/ { add = "--" kind "=" $1 " --add-" }
        /^  (source|service|port|protocol|source-port|icmp-block|ingress-zone|egress-zone)s:/ {
            for (i = 2; i <= NF; i++) print add substr($1, 1, length($1) - 2) "=" $i
        }
        /^  (masquerade|forward|icmp-block-inversion): yes/ { print add substr($1, 1, length($1) - 1) }
        /^\tport=/ { print add "forward-port=" $1 }
        /^\trule / { gsub(/[ "\047\\]/, "\\\\&"); print add "rich-rule=" substr($0, 2) }
    '
}
# firewall-cmd starts slowly, so each call gets up to 200 values of one option.
change_settings() {
    awk '
        { option = $1 substr($2, 1, index($2, "=")) }
        option == previous && $2 ~ /=/ && NR % 200 { printf "%s", substr($0, length($1) + 1); next }
        { previous = option; printf "\n%s", $0 }
    ' | xargs -r -L 1 firewall-cmd >/dev/null || echo "some runtime settings of firewalld could not be restored" >&2
}
