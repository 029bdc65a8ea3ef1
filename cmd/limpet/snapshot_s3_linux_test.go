package main

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/limpet-dev/limpet/cluster/backup/bucket"
	"github.com/limpet-dev/limpet/cluster/backup/buckettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

const minioUser, minioPassword = "limpet", "only-for-this-test"

// startMinIO starts a real S3 server on the loopback address, and returns a client of it.
func startMinIO(t *testing.T) *minio.Client {
	t.Helper()
	const program = "../../.tools/minio/bin/minio"
	if _, err := os.Stat(program); err != nil {
		t.Skip("MinIO is missing; `make deps NAME=minio` installs it")
	}
	addr, home := testkit.FreeAddr(t), t.TempDir()
	cmd := exec.CommandContext(t.Context(), program, "server", "--quiet", "--address", addr, filepath.Join(home, "data"))
	cmd.Env = []string{
		"HOME=" + home, "MINIO_ROOT_USER=" + minioUser, "MINIO_ROOT_PASSWORD=" + minioPassword,
		"MINIO_UPDATE=off", "MINIO_CALLHOME_ENABLE=off", "MINIO_BROWSER=off",
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	store, err := minio.New(addr, &minio.Options{Creds: credentials.NewStaticV4(minioUser, minioPassword, "")})
	if err != nil {
		t.Fatal(err)
	}
	testkit.WaitFor(t, "MinIO", func() bool {
		_, err := store.ListBuckets(t.Context())
		return err == nil
	})
	return store
}

// startProxy returns a proxy in front of the store, and the query of a location that uses it.
func startProxy(t *testing.T, store *url.URL) (_ *buckettest.Proxy, query string) {
	t.Helper()
	forward := httputil.NewSingleHostReverseProxy(store)
	forward.ErrorLog = log.New(io.Discard, "", 0)
	proxy := buckettest.NewProxy(forward)
	server := httptest.NewServer(proxy)
	t.Cleanup(server.Close)
	t.Cleanup(proxy.Close)
	return proxy, "?endpoint=" + server.URL
}

// randomKeys returns input for `limpet key import` whose backup has three parts.
func randomKeys() string {
	var lines strings.Builder
	text := make([]byte, 600_000)
	for i := range 90 {
		_, _ = rand.Read(text)
		fmt.Fprintf(&lines, `{"class":"note","key":"%d","state":{"text":"%s"}}`+"\n", i, base64.StdEncoding.EncodeToString(text))
	}
	return lines.String()
}

// The test takes more than two minutes, because each stall lasts one.
func TestBackupAndRestoreWithRealS3AndBadNetwork_Release(t *testing.T) {
	t.Parallel()
	store := startMinIO(t)
	nodeProxy, nodeQuery := startProxy(t, store.EndpointURL())
	commandProxy, commandQuery := startProxy(t, store.EndpointURL())
	env := []string{"AWS_ACCESS_KEY_ID=" + minioUser, "AWS_SECRET_ACCESS_KEY=" + minioPassword}
	newNode := func(args ...string) (_ *testNode, flags []string) {
		n, grpc := &testNode{T: t, dir: filepath.Join(t.TempDir(), "data"), name: "node-1", env: env}, testkit.FreeAddr(t)
		n.args = append(args, "--grpc", grpc)
		return n, []string{"--addr", grpc, "--token-file", filepath.Join(n.dir, "admin.token")}
	}
	snapshot := func(flags []string, args ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), os.Args[0], slices.Concat([]string{"snapshot"}, args, flags)...)
		cmd.Env = append(os.Environ(), env...)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Errorf("%q: %v, %s", args, err, out)
		}
		t.Logf("%s", out)
		return string(out)
	}
	output := func(flags []string, args ...string) string {
		_, out, _ := runCLI(t, append(args, flags...)...)
		return out
	}
	keys := filepath.Join(t.TempDir(), "keys")
	if err := os.WriteFile(keys, []byte(randomKeys()), 0o600); err != nil {
		t.Fatal(err)
	}
	old, atOld := newNode("--backup-dir", "s3://backups/automatic"+nodeQuery, "--backup-every", "1m")
	fresh, atFresh := newNode()
	reportsMissingBucket := func() bool {
		return strings.Contains(output(atOld, "cluster", "status", "-o", "json"), "create the bucket")
	}
	old.run(func() {
		if code, out, errs := runCLI(t, append([]string{"key", "import", keys}, atOld...)...); code != exitOK {
			t.Fatal(out, errs)
		}
		if err := store.MakeBucket(t.Context(), "manual", minio.MakeBucketOptions{}); err != nil {
			t.Fatal(err)
		}
		for _, p := range []*buckettest.Proxy{nodeProxy, commandProxy} {
			p.Plan(buckettest.IsPart, buckettest.StallRequest, buckettest.BreakRequest)
			p.Plan(func(r *http.Request) bool { return r.URL.Query().Get("partNumber") == "1" }, slices.Repeat([]buckettest.Fault{buckettest.Unavailable}, 4)...)
			p.Plan(buckettest.IsCompletion, buckettest.LoseAnswer)
		}
		snapshot(atOld, "save", "s3://manual/mine"+commandQuery)

		testkit.WaitFor(t, "the status to name the missing bucket", reportsMissingBucket)
		if err := store.MakeBucket(t.Context(), "backups", minio.MakeBucketOptions{}); err != nil {
			t.Fatal(err)
		}

		commandProxy.Plan(buckettest.IsDownload, buckettest.BreakAnswer, buckettest.Unavailable, buckettest.StallAnswer, buckettest.LoseAnswer)
		fresh.run(func() {
			snapshot(atFresh, "restore", "s3://manual/mine"+commandQuery)
			want := withoutRevisions(output(atOld, "key", "export", "note"))
			if strings.Count(want, "\n") != 90 {
				t.Fatalf("the export has %d bytes", len(want))
			}
			testkit.WaitFor(t, "an equal export", func() bool { return withoutRevisions(output(atFresh, "key", "export", "note")) == want })
		})

		testkit.WaitFor(t, "an automatic backup", func() bool { return len(nodeProxy.Pending()) == 0 && !reportsMissingBucket() })
		if out := snapshot(nil, "inspect", "s3://backups/automatic/"+commandQuery); !strings.Contains(out, "stored keys: 90") {
			t.Errorf("the automatic backup has: %s", out)
		}
	})
	if faults := commandProxy.Pending(); len(faults) > 0 {
		t.Errorf("no request has met the faults %q", faults)
	}
	for upload := range store.ListIncompleteUploads(t.Context(), "manual", "mine", true) {
		t.Errorf("got the incomplete upload %+v", upload)
	}
}

func TestCleanRemovesIncompleteUploadsFromRealS3_Release(t *testing.T) {
	t.Parallel()
	store, secrets := startMinIO(t), filepath.Join(t.TempDir(), "credentials")
	err := errors.Join(store.MakeBucket(t.Context(), "backups", minio.MakeBucketOptions{}),
		os.WriteFile(secrets, []byte("[default]\naws_access_key_id = "+minioUser+"\naws_secret_access_key = "+minioPassword+"\n"), 0o600))
	for _, key := range []string{"ours/a-1", "ours/b-1", "theirs/a-1"} {
		_, failed := minio.Core{Client: store}.NewMultipartUpload(t.Context(), "backups", key, minio.PutObjectOptions{})
		err = errors.Join(err, failed)
	}
	b, failed := bucket.Open(bucket.Config{
		Location: "s3://backups/ours/?endpoint=" + store.EndpointURL().String(), CredentialsFile: secrets, Getenv: func(string) string { return "" },
	})
	if err = errors.Join(err, failed); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		idle time.Duration
		want []string
	}{{time.Hour, []string{"ours/a-1", "ours/b-1", "theirs/a-1"}}, {0, []string{"ours/b-1", "theirs/a-1"}}} {
		err := b.Clean(t.Context(), "a-", c.idle)
		var left []string
		for upload := range store.ListIncompleteUploads(t.Context(), "backups", "", true) {
			left = append(left, upload.Key)
		}
		if slices.Sort(left); err != nil || !slices.Equal(left, c.want) {
			t.Errorf("idle for %v: got the uploads %q, %v; want %q", c.idle, left, err, c.want)
		}
	}
}
