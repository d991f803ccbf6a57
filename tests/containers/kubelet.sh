#!/bin/bash
# A Kubernetes of three nodes on one Debian 12 machine, without Docker and without a registry, for `make test-kubelet`.
# It needs root, cgroup v1, gcc and micromamba.
#
#   kubelet.sh test COMMAND...  all of the following in turn; it stops Kubernetes also if the command fails
#   kubelet.sh fetch            unpack the programs into $STATE; nothing is installed
#   kubelet.sh image            build the pause image and `sixfold-machine`, from this checkout and its .venv
#   kubelet.sh up               start etcd, the control plane, CoreDNS, and containerd, kubelet and kube-proxy on each node
#   kubelet.sh run COMMAND...   run kubectl, helm or a client against it
#   kubelet.sh down             stop everything, and remove its cgroups and data
#
# Everything runs in private network, mount and PID namespaces, and in cgroups below the caller's. The nodes have no route to
# the outside. They see the kernel's global settings read-only, and no process gets a lower OOM score than the caller.
set -eu
STATE=${STATE:-/var/tmp/sixfold-kubelet} NODES=${NODES:-1 2 3}
self=$(readlink -f "$0") live=$STATE/live
checkout=${self%/tests/containers/*}
export STATE NODES KUBECONFIG=$live/kubeconfig
export PATH=$STATE/bin:$STATE/env/bin:$STATE/dns/bin:$STATE/deb/usr/bin:$STATE/deb/usr/sbin:$PATH
hierarchies="cpu cpuacct cpuset memory devices freezer blkio pids systemd unified"

own_cgroup() {
    local name=$1; [ "$1" = systemd ] && name=name=systemd; [ "$1" = unified ] && name=
    echo "/sys/fs/cgroup/$1$(awk -F: -v name="$name" '$2 == name {print $3}' /proc/self/cgroup)"
}
enter_cgroup() {  # create a child of each of this shell's cgroups, and move there
    for each in $hierarchies; do
        local parent; parent=$(own_cgroup "$each"); mkdir -p "$parent/$1"
        if [ "$each" = cpuset ]; then for file in cpus mems; do cat "$parent/cpuset.$file" >"$parent/$1/cpuset.$file"; done; fi
        if [ "$each" = cpu ]; then echo 8192 >"$parent/$1/cpu.shares"; fi  # about forty processes share this weight
        echo $BASHPID >"$parent/$1/cgroup.procs"; echo "$parent/$1"
    done
}
start() { local log=$1; shift; "$@" >"$live/$log.log" 2>&1 & }
await() { for _ in $(seq 180); do "$@" >/dev/null 2>&1 && return 0; sleep 1; done; echo "timed out: $*" >&2; exit 1; }

fetch() {
    mkdir -p "$STATE/debs"; cd "$STATE/debs"
    [ -x "$STATE/env/bin/kubelet" ] || micromamba create -y -q -p "$STATE/env" -c conda-forge \
        kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 kubernetes-helm etcd
    [ -x "$STATE/dns/bin/coredns" ] || micromamba create -y -q -p "$STATE/dns" -c conda-forge coredns
    if [ ! -d "$STATE/deb" ]; then
        apt-get download containerd runc containernetworking-plugins debootstrap iptables libip4tc2 libip6tc2 libxtables12 \
            libnetfilter-conntrack3 libnfnetlink0 libnftnl11
        for each in *.deb; do dpkg -x "$each" "$STATE/deb"; done
    fi
    mkdir -p "$STATE/bin"; local lib=$STATE/deb/usr/lib/$(uname -m)-linux-gnu
    for each in ip{,6}tables{,-save,-restore}; do
        printf '#!/bin/sh\nLD_LIBRARY_PATH=%s XTABLES_LIBDIR=%s/xtables exec %s %s "$@"\n' \
            "$lib" "$lib" "$STATE/deb/usr/sbin/xtables-legacy-multi" "$each" >"$STATE/bin/$each"
        chmod +x "$STATE/bin/$each"
    done
}

layer() { tar -C "$2" --numeric-owner -cf "$STATE/$1.layer" .; }  # NAME ROOT

pack() {  # NAME CONFIG LAYER...: write an archive as `docker save` does
    local name=$1 config=$2 ids= files=; shift 2; cd "$STATE"
    for each in "$@"; do
        ids+=${ids:+,}\"sha256:$(openssl dgst -sha256 -r "$each" | cut -c1-64)\" files+=${files:+,}\"$each\"
    done
    printf '{"architecture":"%s","os":"linux","config":%s,"rootfs":{"type":"layers","diff_ids":[%s]}}' \
        "$(dpkg --print-architecture)" "$config" "$ids" >config.json
    echo "[{\"Config\":\"config.json\",\"RepoTags\":[\"$name:latest\"],\"Layers\":[$files]}]" >manifest.json
    tar -cf "$name.tar" config.json manifest.json "$@"
}

programs() {  # the layer with Debian, the libraries, both engines and etcd
    local root=$STATE/rootfs postgres mysql; postgres=$(readlink -f "$checkout/.venv/postgresql")
    mysql=$(cd "$checkout" && .venv/bin/python -c "from runtime.programs import MYSQL; print(MYSQL.installed.resolve())")
    { echo "$postgres $mysql $(cksum <"$checkout/requirements.lock")"; "$checkout/.venv/bin/python" -c \
        "import sys, tomllib; print(*tomllib.load(sys.stdin.buffer)['project']['dependencies'], sep='\n')" \
        <"$checkout/pyproject.toml"; } >"$STATE/needed"
    if cmp -s "$STATE/needed" "$STATE/installed"; then return; fi
    [ -x "$root/usr/bin/python3" ] || DEBOOTSTRAP_DIR=$STATE/deb/usr/share/debootstrap unshare --mount \
        debootstrap --variant=minbase --include=python3,ca-certificates,netbase,tzdata bookworm "$root" >"$STATE/debootstrap.log"
    rm -rf "$root"/var/cache/apt/archives/*.deb "$root"/var/lib/apt/lists/* "$root"/usr/share/{doc,man,locale}
    /usr/bin/python3 -m venv "$root/opt/venv"; "$root/opt/venv/bin/python" -m pip install -q -c "$checkout/requirements.lock" -r <(sed 1d "$STATE/needed")
    mkdir -p "$root/opt/venv/etcd/bin" "$root$postgres" "$root$mysql"
    cp -aT "$postgres" "$root$postgres"; ln -sfn "$postgres" "$root/opt/venv/postgresql"
    cp -aT "$mysql" "$root$mysql"; ln -sfn "$mysql" "$root/opt/venv/mysql"
    cp "$STATE/env/bin/etcd" "$root/opt/venv/etcd/bin/"
    printf '#!/opt/venv/bin/python -P\nfrom sixfold.cli import main\nmain()\n' >"$root/usr/local/bin/sixfold"
    chmod +x "$root/usr/local/bin/sixfold"
    layer programs "$root"; mv "$STATE/needed" "$STATE/installed"
}

image() {  # like the target `machine` of deploy/Dockerfile, but with the sources instead of the wheel
    local code=$STATE/code/opt/sixfold
    mkdir -p "$STATE/pause"
    gcc -static -Os -x c -o "$STATE/pause/pause" - <<'C'
#include <signal.h>
#include <unistd.h>
static void end(int number) { _exit(0); }
int main(void) { signal(SIGTERM, end); signal(SIGINT, end); signal(SIGCHLD, SIG_IGN); for (;;) pause(); }
C
    layer pause "$STATE/pause"; pack pause '{"Entrypoint":["/pause"]}' pause.layer
    programs
    rm -rf "$code"; mkdir -p "$code"
    sed -n 's/^!//p' "$checkout/.dockerignore" | tar -C "$checkout" --exclude=__pycache__ -cT - | tar -C "$code" -x
    /usr/bin/python3 -m compileall -q -j 0 "$code"; layer code "$STATE/code"
    pack sixfold-machine '{"Entrypoint":["python","-P","-m","container.machine"],"WorkingDir":"/","Env":[
        "PATH=/opt/venv/bin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/opt/clients:/opt/venv/postgresql/bin:/opt/venv/mysql/bin",
        "LANG=C.UTF-8","PYTHONPATH=/opt/sixfold:/opt/sixfold/deploy","XDG_DATA_HOME=/data/downloads","SIXFOLD_DIR=/data/machine"]}' \
        programs.layer code.layer
}

_control() {  # process 1 of the outer namespaces
    cd "$live"; mount -t tmpfs none /run
    ip link set lo up; ip link add name lan type bridge; ip address add 10.200.0.1/24 dev lan; ip link set lan up
    local token; token=$(openssl rand -hex 16); echo "$token,admin,admin,system:masters" >tokens
    openssl ecparam -name prime256v1 -genkey -noout -out key
    cat >kubeconfig <<E
{apiVersion: v1, kind: Config, current-context: test, contexts: [{name: test, context: {cluster: test, user: admin}}],
 clusters: [{name: test, cluster: {server: "https://10.200.0.1:6443", certificate-authority: $live/apiserver.crt}}],
 users: [{name: admin, user: {token: "$token"}}]}
E
    sed -i '1i ---' kubeconfig
    start etcd etcd --data-dir=etcd
    start apiserver kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=10.200.0.1 --cert-dir=. \
        --token-auth-file=tokens --service-account-key-file=key --service-account-signing-key-file=key \
        --service-account-issuer=https://10.200.0.1:6443 --service-cluster-ip-range=10.96.0.0/24 --authorization-mode=RBAC \
        --allow-privileged --kubelet-preferred-address-types=InternalIP
    for n in $NODES; do
        mkdir "node$n"
        (enter_cgroup "node$n" >/dev/null; exec unshare --net --mount --uts --ipc --cgroup --pid --fork --mount-proc --kill-child \
            bash "$self" _node "$n") >"node$n/start.log" 2>&1 &
        echo $! >"node$n/pid"; await test -e "node$n/unshared"
        ip link add name "node$n" type veth peer name eth0 netns $!; ip link set "node$n" master lan up
        ip route add "10.244.$n.0/24" via "10.200.0.1$n"
    done
    ip route add 10.96.0.0/24 via 10.200.0.11  # clients reach the Services through the first node
    await kubectl get --raw /readyz
    start controllers kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --secure-port=0 \
        --service-account-private-key-file=key --root-ca-file=apiserver.crt --flex-volume-plugin-dir="$live/flex"
    start scheduler kube-scheduler --kubeconfig=kubeconfig --leader-elect=false --secure-port=0
    # The time to live and the cache are those of kubeadm's Corefile.
    printf '.:53 {\n errors\n kubernetes cluster.local in-addr.arpa {\n  kubeconfig %s test\n  pods insecure\n  ttl 30\n }\n cache 30\n}\n' \
        "$KUBECONFIG" >Corefile
    start coredns coredns -conf Corefile
    touch api-ready; while :; do wait || true; sleep 1; done
}

_node() {  # process 1 of a node
    local n=$1 here=$live/node$1; cd "$here"; hostname "node$n"; touch unshared
    await ip link show eth0
    ip link set lo up; ip address add "10.200.0.1$n/24" dev eth0; ip link set eth0 up; ip route add default via 10.200.0.1
    for m in $NODES; do [ "$m" = "$n" ] || ip route add "10.244.$m.0/24" via "10.200.0.1$m"; done
    echo 1 >/proc/sys/net/ipv4/ip_forward  # of this network namespace
    mount -t sysfs -o ro none /sys; mount -t tmpfs none /sys/fs/cgroup
    for each in $hierarchies; do
        mkdir "/sys/fs/cgroup/$each"
        case $each in
            unified) mount -t cgroup2 none /sys/fs/cgroup/unified ;;
            systemd) mount -t cgroup -o none,name=systemd none /sys/fs/cgroup/systemd ;;
            *) mount -t cgroup -o "$each" none "/sys/fs/cgroup/$each" ;;
        esac
    done
    # A kubelet sets these for the whole machine when it starts. It gets private files instead.
    for each in vm kernel fs; do mount --bind -o ro "/proc/sys/$each" "/proc/sys/$each"; done
    for each in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_max{keys,bytes}; do
        cat "/proc/sys/$each" >"${each//\//.}"; mount --bind "${each//\//.}" "/proc/sys/$each"
    done
    mount -t tmpfs none /run; mkdir -p lib log cni
    mount --bind lib /var/lib; mount --bind log /var/log; mount --make-rshared /
    cat >cni/10-pods.conflist <<E
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
  "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "10.244.$n.0/24"}}]}
E
    cat >containerd.toml <<E
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:latest"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "$STATE/deb/usr/lib/cni", conf_dir = "$here/cni"}
E
    cat >kubelet.yaml <<E
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
clusterDNS: [10.200.0.1]
clusterDomain: cluster.local
resolvConf: ""
oomScoreAdj: $(cat /proc/self/oom_score_adj)
maxOpenFiles: $(ulimit -Hn)
volumePluginDir: $here/flex
syncFrequency: 5s  # a changed Secret reaches its pods sooner than by default
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 1Gi}
E
    start "node$n/containerd" containerd --config containerd.toml
    await ctr version
    for each in pause sixfold-machine; do ctr --namespace k8s.io images import "$STATE/$each.tar"; done
    await test -e "$live/api-ready"
    start "node$n/kubelet" kubelet --config=kubelet.yaml --kubeconfig="$KUBECONFIG" --node-ip="10.200.0.1$n" \
        --node-labels="topology.kubernetes.io/zone=zone$n"
    start "node$n/proxy" kube-proxy --kubeconfig="$KUBECONFIG" --cluster-cidr=10.244.0.0/16 --conntrack-max-per-core=0 \
        --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0 --oom-score-adj="$(cat /proc/self/oom_score_adj)"
    while :; do wait || true; sleep 1; done
}

run() { nsenter --target "$(pgrep --parent "$(cat "$live/pid")")" --net --mount --pid --wd="$PWD" env HOME="$live" "$@"; }

up() {
    mkdir -m 700 "$live"
    (enter_cgroup sixfold-kubelet >"$live/cgroups"; echo $BASHPID >"$live/pid"
     exec setsid unshare --net --mount --uts --ipc --pid --fork --mount-proc --kill-child bash "$self" _control) \
        </dev/null >"$live/start.log" 2>&1 &
    await test -e "$live/api-ready"
    for n in $NODES; do await run kubectl wait --for=condition=Ready "node/node$n" --timeout=1s; done
    {
        echo '{"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "kubernetes.io/no-provisioner",
               "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
               "volumeBindingMode": "WaitForFirstConsumer"}'
        for n in $NODES; do for disk in a b c; do
            mkdir "$live/node$n/disk-$disk"
            echo '{"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "node'$n-$disk'"}, "spec": {
                   "capacity": {"storage": "50Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "local",
                   "local": {"path": "'"$live/node$n/disk-$disk"'"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [
                   {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["node'$n'"]}]}]}}}}'
        done; done
    } | run kubectl apply -f - >/dev/null
    run kubectl get nodes
}

down() {
    local first; first=$(pgrep --parent "$(cat "$live/pid")") && kill -KILL "$first"  # this ends its whole PID namespace
    while read -r group; do [ ! -d "$group" ] || await find "$group" -depth -type d -delete; done <"$live/cgroups"
    rm -rf --one-file-system "$live"
}

case ${1:-} in
    test) shift; (fetch); (image); [ ! -d "$live" ] || down; trap down EXIT; up; run "$@" ;;
    fetch | image | up | run | down | _control | _node) "$@" ;;
    *) sed -n '2,13s/^# \?//p' "$self"; exit 2 ;;
esac
