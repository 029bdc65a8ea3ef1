package documents

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// hostsScript is shell code that creates the network namespaces m1 to m5, with the addresses 10.0.0.1 to 10.0.0.5. Its function
// "on N SCRIPT" runs a script in one of them, with its own /var/lib/limpet, /etc/limpet and /etc/hosts. m1 to m3 are for nodes,
// and m4 is for a proxy. m5 can reach only the proxy.
const hostsScript = `
mount --make-rprivate /
mount -t proc none /proc
for dir in /run /var/lib /var/log; do mount -t tmpfs none $dir; done
mkdir /var/lib/limpet /var/lib/nginx /var/log/nginx /run/upper /run/work
mount -t overlay none -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
mkdir -p /etc/limpet
ip link set lo up
ip link add net type bridge
ip link set net up
on() {
	ip netns exec "m$1" unshare -m bash -euo pipefail -c "mount --bind disk$1 /var/lib/limpet; mount --bind etc$1 /etc/limpet; mount --bind hosts$1 /etc/hosts; $2"
}
await() {
	for _ in $(seq 1200); do on "$@" && return; sleep 0.1; done
	echo "never succeeded: $2"
	exit 1
}
for n in 1 2 3 4 5; do
	mkdir "disk$n" "etc$n"
	printf '10.0.0.%s limpet.example.org\n' 1 2 3 > "hosts$n"
	ip netns add "m$n"
	ip link add "to$n" type veth peer name eth0 netns "m$n"
	ip link set "to$n" master net up
	ip -n "m$n" link set lo up
	ip -n "m$n" addr add "10.0.0.$n/24" dev eth0
	ip -n "m$n" link set eth0 up
done
echo '10.0.0.4 limpet.example.org' > hosts5
ip -n m5 route add unreachable 10.0.0.0/30
trap 'tail -n 20 *.log /var/log/nginx/error.log' EXIT
`

// proxiesScript uses the class of docs/classes/ports.md through each proxy, with the tokens of the installation.
const proxiesScript = `
export LIMPET_URL=https://limpet.example.org:8888 LIMPET_TLS_CA=$PWD/ca.crt CURL_CA_BUNDLE=$PWD/ca.crt
status_with() { on 5 "curl -s -o /dev/null -w '%{http_code}' -H 'Authorization: Bearer $(cat $1)' $LIMPET_URL/api/v1/port/site/ada/web/"; }
use_site() {
	await 5 "curl -sf $LIMPET_URL/readyz"
	on 5 'echo $$ > worker.pid; LIMPET_TOKEN=$(cat worker.token) LIMPET_DISK=/var/lib/limpet exec python site_worker.py' >> worker.log 2>&1 &
	worker=$!
	await 5 "limpet call --token-file client.token --addr limpet.example.org:7077 site/ada write 'through $1'"
	on 5 "curl -sS -H 'Authorization: Bearer $(cat client.token)' $LIMPET_URL/api/v1/port/site/ada/web/" | grep -x "through $1"
	test "$(status_with worker.token)" = 403
}
stop() {
	kill $(cat worker.pid)
	wait $worker
	kill $(cat proxy.pid)
	wait $proxy
}

limpet tls cert browsers='live.example.com,*.example-ports.com'
cp tls/ca.crt tls/proxy.* tls/browsers.* /etc/nginx
rm -f /etc/nginx/sites-enabled/*
cp limpet.conf /etc/nginx/conf.d
on 4 'echo $$ > proxy.pid; exec nginx -g "daemon off;"' &
proxy=$!
use_site nginx
url=$(on 5 "LIMPET_TOKEN=$(cat client.token) python -c 'from site_worker import *; import asyncio; print(asyncio.run(limpet.create_url(Site, \"ada\", \"web\", user=\"ada\")))'")
on 5 "curl -sSL --connect-to ::10.0.0.4: --cookie-jar cookies '$url'" | grep -x "through nginx"
stop

on 4 'echo $$ > proxy.pid; exec haproxy -db -f haproxy.cfg' > haproxy.log 2>&1 &
proxy=$!
use_site HAProxy
`

// TestThreeMachines follows docs/cluster/install.md on three hosts, which are network namespaces with separate disks. Then it puts
// the proxies of docs/cluster/proxy.md before them, with their configurations unchanged.
func TestThreeMachines(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"ip", "nginx", "haproxy"} {
		if _, err := exec.LookPath(program); err != nil || os.Geteuid() != 0 {
			t.Skip("needs root and the program " + program)
		}
	}
	install, proxy := readPage(t, "docs/cluster/install.md"), readPage(t, "docs/cluster/proxy.md")
	steps := shellBlocks(install + proxy)
	stepWith := func(text string) string {
		i := slices.IndexFunc(steps, func(block []command) bool { return strings.Contains(block[0].text, text) })
		if i < 0 {
			t.Fatalf("the pages have no step that begins with %q", text)
		}
		var lines []string
		for _, c := range steps[i] {
			lines = append(lines, c.text)
		}
		return strings.Join(lines, "\n")
	}
	_, settings, _ := strings.Cut(install, "```yaml\n")
	settings, _, _ = strings.Cut(settings, "```")
	settings += "\n   " + strings.Join([]string{
		"browser: 0.0.0.0:8889", "browser-origins: [https://app.example.com]", "browser-url: https://live.example.com", "port-domain: example-ports.com",
	}, "\n   ")

	configurations := func(language string) (blocks []string) {
		for _, rest := range strings.Split(proxy, "```"+language+"\n")[1:] {
			block, _, _ := strings.Cut(rest, "```")
			blocks = append(blocks, block)
		}
		return blocks
	}
	dir, env := t.TempDir(), scriptEnvironment(t)
	for name, text := range map[string]string{
		"limpet.conf":    strings.Join(configurations("nginx"), "\n"),
		"haproxy.cfg":    configurations("haproxy")[0],
		"site_worker.py": programBlocks(readPage(t, "docs/classes/ports.md"), "python")[0],
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	var script strings.Builder
	script.WriteString(hostsScript + stepWith("limpet keygen") + "\n" + stepWith("limpet tls cert proxy") + "\ncp tls/ca.crt .\n")
	for n := 1; n <= 3; n++ {
		fmt.Fprintf(&script, `cp cluster.key tls/ca.crt tls/node-%[1]d.* etc%[1]d
echo '%[2]s' > etc%[1]d/limpet.yaml
on %[1]d 'echo $$ > node-%[1]d.pid; exec limpet server --config /etc/limpet/limpet.yaml' > node-%[1]d.log 2>&1 &
`, n, strings.ReplaceAll(settings, "node-1", fmt.Sprint("node-", n)))
	}
	script.WriteString(`await 1 "curl -sf --cacert ca.crt https://10.0.0.1:8888/readyz"
on 1 '` + stepWith("export LIMPET_ADDR") + `
limpet cluster status --token-file /var/lib/limpet/admin.token --no-headers | grep -c "node-[123].*10.0.0.[123]" | grep -x 3
'` + proxiesScript + `
kill -9 $(cat node-1.pid)
await 2 "curl -sf --cacert ca.crt https://limpet.example.org:8888/readyz"
await 5 "limpet call --token-file client.token --addr limpet.example.org:7077 site/ada write again"
trap - EXIT`)
	cmd := exec.CommandContext(t.Context(), "unshare", "-m", "-n", "-p", "-f", "--kill-child", "bash", "-euo", "pipefail", "-c", script.String())
	cmd.Dir, cmd.Env = dir, env
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	t.Log(string(out))
}
