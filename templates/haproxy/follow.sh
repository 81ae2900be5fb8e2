# Runs haproxy on a Node that kubeadm has joined, and reloads it when the server lines in the ConfigMap change.
# haproxy replaces this shell, so $$ is the PID of its master process.
set -eu
config=/run/haproxy/haproxy.cfg
whole() {
  set -- /etc/haproxy/*.server
  only=
  [ $# -ne 1 ] || only="    default-server fall 10 inter 5s" # A slow API server is better than none.
  echo "$only" | cat /etc/haproxy/haproxy.base.cfg - "$@"
}
whole >$config
(
  while sleep 5; do
    whole >$config.new || continue # The kubelet is updating the files.
    [ "$(cat $config.new)" = "$(cat $config)" ] || { mv $config.new $config && kill -USR2 $$; }
  done
) &
exec haproxy -W -db -f $config
