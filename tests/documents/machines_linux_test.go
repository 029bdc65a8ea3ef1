package documents

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// threeHostsScript is shell code that creates the network namespaces m1 to m3, with the addresses 10.0.0.1 to 10.0.0.3. Its
// function "on N SCRIPT" runs a script in one of them, with its own /var/lib/limpet and /etc/limpet.
const threeHostsScript = `
mount --make-rprivate /
mount -t tmpfs none /run
mount -t tmpfs none /var/lib
mkdir /var/lib/limpet /run/upper /run/work
mount -t overlay none -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
mkdir -p /etc/limpet
ip link set lo up
ip link add net type bridge
ip link set net up
printf '10.0.0.%s limpet.example.org\n' 1 2 3 > hosts
mount --bind hosts /etc/hosts
on() {
	ip netns exec "m$1" unshare -m bash -euc "mount --bind disk$1 /var/lib/limpet; mount --bind etc$1 /etc/limpet; $2"
}
for n in 1 2 3; do
	mkdir "disk$n" "etc$n"
	ip netns add "m$n"
	ip link add "to$n" type veth peer name eth0 netns "m$n"
	ip link set "to$n" master net up
	ip -n "m$n" link set lo up
	ip -n "m$n" addr add "10.0.0.$n/24" dev eth0
	ip -n "m$n" link set eth0 up
done
`

// TestThreeMachines follows docs/cluster/install.md on three hosts, which are network namespaces with separate disks.
func TestThreeMachines(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("ip"); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and the program ip")
	}
	page := readPage(t, "docs/cluster/install.md")
	steps := shellBlocks(page)
	stepWith := func(text string) []command {
		i := slices.IndexFunc(steps, func(block []command) bool { return strings.Contains(block[0].text, text) })
		if i < 0 {
			t.Fatalf("docs/cluster/install.md has no step that begins with %q", text)
		}
		return steps[i]
	}
	_, settings, _ := strings.Cut(page, "```yaml\n")
	settings, _, _ = strings.Cut(settings, "```")
	lines := func(block []command) string {
		var all []string
		for _, c := range block {
			all = append(all, c.text)
		}
		return strings.Join(all, "\n")
	}
	c := newCheckout(t)
	var script strings.Builder
	script.WriteString("export PATH=$PWD/bin:$PATH\n" + threeHostsScript + lines(stepWith("limpet keygen")) + "\ncp tls/ca.crt .\n")
	for n := 1; n <= 3; n++ {
		fmt.Fprintf(&script, `cp cluster.key tls/ca.crt tls/node-%[1]d.* etc%[1]d
echo '%[2]s' > etc%[1]d/limpet.yaml
on %[1]d 'echo $$ > node-%[1]d.pid; exec limpet server --config /etc/limpet/limpet.yaml' > node-%[1]d.log 2>&1 &
`, n, strings.ReplaceAll(settings, "node-1", fmt.Sprint("node-", n)))
	}
	script.WriteString(`for _ in $(seq 1200); do on 1 "curl -sf --cacert ca.crt https://10.0.0.1:8888/readyz" && break; sleep 0.1; done
on 1 '` + lines(stepWith("export LIMPET_ADDR")) + `
limpet cluster status --token-file /var/lib/limpet/admin.token --no-headers | grep -c "node-[123].*10.0.0.[123]" | grep -x 3
' || { tail -n 20 node-*.log; exit 1; }
kill -9 $(cat node-1.pid)
for _ in $(seq 1200); do on 2 "curl -sf --cacert ca.crt https://limpet.example.org:8888/readyz" && exit; sleep 0.1; done
echo "the HTTP address does not lead to the other nodes"; exit 1`)
	cmd := exec.CommandContext(t.Context(), "unshare", "-m", "-n", "-p", "-f", "--kill-child", "bash", "-euo", "pipefail", "-c", script.String())
	cmd.Dir, cmd.Env = c.dir, environmentWithoutSettings()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	t.Log(string(out))
}
