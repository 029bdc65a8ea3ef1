package main

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/limpet-dev/limpet/cluster/backup/buckettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// createImageRoot creates the file system of the container image: this program, the certificates, and a data directory. There
// is no /tmp, because the chart and the Compose file make the root file system read-only. The program in the image is
// static. The test program may not be, so its libraries are copied too.
func createImageRoot(t *testing.T) string {
	t.Helper()
	root := t.TempDir()
	if err := errors.Join(os.Chmod(filepath.Dir(root), 0o755), os.Chmod(root, 0o755)); err != nil {
		t.Fatal(err)
	}
	files := map[string]string{os.Args[0]: "/usr/local/bin/limpet"}
	libraries, _ := exec.CommandContext(t.Context(), "ldd", os.Args[0]).Output() // the output is empty for a static program
	for _, path := range regexp.MustCompile(`/\S+`).FindAllString(string(libraries), -1) {
		files[path] = path
	}
	for from, to := range files {
		raw, err := os.ReadFile(from)
		if err == nil {
			err = errors.Join(os.MkdirAll(filepath.Join(root, filepath.Dir(to)), 0o755), os.WriteFile(filepath.Join(root, to), raw, 0o755))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	data := filepath.Join(root, "var/lib/limpet")
	if err := errors.Join(os.MkdirAll(data, 0o755), os.Chmod(data, 0o700), os.Chown(data, unprivilegedUser, unprivilegedUser), os.MkdirAll(filepath.Join(root, "etc/ssl/certs"), 0o755)); err != nil {
		t.Fatal(err)
	}
	return root
}

func TestABackupInABucketIsRestoredWithinTheImage(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only root can change the root directory of a process")
	}
	root := createImageRoot(t)
	store := buckettest.Start("key", "hush")
	defer store.Close()
	b := &testNode{T: t, dir: filepath.Join(t.TempDir(), "data"), name: "node-1"}
	at := testkit.FreeAddr(t)
	b.args = []string{"--grpc", at}
	b.run(func() {
		token := readLine(filepath.Join(b.dir, "admin.token"))
		if err := os.WriteFile(filepath.Join(root, "etc/ssl/certs/ca-certificates.crt"), store.Authority, 0o644); err != nil {
			t.Fatal(err)
		}
		for _, args := range []string{"save s3://backups/one", "inspect s3://backups/one", "restore s3://backups/one --yes"} {
			cmd := exec.CommandContext(t.Context(), "/usr/local/bin/limpet", append([]string{"snapshot"}, strings.Fields(args)...)...)
			cmd.Path, cmd.Err, cmd.Dir = "/usr/local/bin/limpet", nil, "/"
			cmd.SysProcAttr = &syscall.SysProcAttr{Chroot: root, Credential: &syscall.Credential{Uid: unprivilegedUser, Gid: unprivilegedUser}}
			cmd.Env = []string{"LIMPET_ADDR=" + at, "LIMPET_TOKEN=" + token, "AWS_ENDPOINT_URL=" + store.URL, "AWS_ACCESS_KEY_ID=key", "AWS_SECRET_ACCESS_KEY=hush"}
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("snapshot %s: %v, %s", args, err, out)
			}
		}
	})
	if left, err := os.ReadDir(filepath.Join(root, "var/lib/limpet")); err != nil || len(left) > 0 {
		t.Errorf("the data directory contains %v, %v", left, err)
	}
}
