package bucket_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/cluster/backup/bucket"
	"github.com/limpet-dev/limpet/cluster/backup/buckettest"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

const secret = "a/secret+with=signs"

// testBucket contains an object store, and the configuration to access it.
type testBucket struct {
	*buckettest.Server
	config bucket.Config
	view   state.View
}

func newTestBucket(t *testing.T) *testBucket {
	t.Helper()
	return newTestBucketAt(t, nil)
}

// newTestBucketAt is like newTestBucket, but the store accepts the connections of l unless it is nil.
func newTestBucketAt(t *testing.T, l net.Listener) *testBucket {
	t.Helper()
	dir := t.TempDir()
	b := &testBucket{Server: buckettest.StartAt(l, "key", secret)}
	t.Cleanup(b.Close)
	authority, credentials := filepath.Join(dir, "ca.crt"), filepath.Join(dir, "credentials")
	if err := errors.Join(os.WriteFile(authority, b.Authority, 0o600),
		os.WriteFile(credentials, []byte("[default]\naws_access_key_id = key\naws_secret_access_key = "+secret+"\n"), 0o600)); err != nil {
		t.Fatal(err)
	}
	b.config = bucket.Config{
		Location: "s3://backups/of/limpet?endpoint=" + b.URL, CredentialsFile: credentials,
		Getenv: func(name string) string { return map[string]string{"AWS_CA_BUNDLE": authority}[name] },
	}
	m := fsm.NewMachine()
	m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: 5, Wall: 6}, Commands: []fsm.Command{{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{
		TenantId: "11111111-1111-4111-8111-111111111111", TenantName: "default", ClusterId: "c-1", KeyId: "k", Key: []byte{1}, Level: state.NewestLevel,
	}}}}})
	b.view = m.View()
	return b
}

func TestClientFindsTheRegionOfABucket(t *testing.T) {
	for _, region := range []string{"", "us-east-1", "eu-central-7"} {
		b := newTestBucket(t)
		b.Region = region
		s := b.open(t)
		if _, err := s.Create(t.Context(), "one", func(w io.Writer) (clusterapi.Snapshot, error) { return b.save(t.Context(), w) }); err != nil {
			t.Errorf("region %q: got error %v", region, err)
		}
		if names, err := s.Names(t.Context(), ""); err != nil || len(names) != 1 {
			t.Errorf("region %q: got backups %q, %v", region, names, err)
		}
	}
}

func (b *testBucket) open(t *testing.T) *bucket.Bucket {
	t.Helper()
	s, err := bucket.Open(b.config)
	if err != nil {
		t.Fatal(err)
	}
	return s.AsFolder()
}

func (b *testBucket) save(_ context.Context, w io.Writer) (clusterapi.Snapshot, error) {
	return backup.Write(w, b.view, nil, time.Now())
}

func TestBackupCanBeUploadedAndDownloaded(t *testing.T) {
	b := newTestBucket(t)
	s := b.open(t)
	info, err := s.Create(t.Context(), "mine", func(w io.Writer) (clusterapi.Snapshot, error) { return b.save(t.Context(), w) })
	if err != nil {
		t.Fatal(err)
	}
	if got := b.Names(); !slices.Equal(got, []string{"backups/of/limpet/mine"}) {
		t.Errorf("got objects %q, want only the one that is no backup", got)
	}
	b.config.Location = strings.Replace(b.config.Location, "limpet?", "limpet/mine?", 1)
	one, err := bucket.Open(b.config)
	if err != nil {
		t.Fatal(err)
	}
	folder, name := one.Split()
	f, err := folder.Fetch(t.Context(), name, func(_, _ int64) {})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	if got, err := f.State(state.Stamp{}, 0); err != nil || got.Hash() != b.view.Hash() || f.Sum != info.Sum {
		t.Errorf("got another state: %v", err)
	}
	if _, err := s.Fetch(t.Context(), "yours", func(_, _ int64) {}); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got error %v for a missing backup, want ErrNotExist", err)
	}
	if _, err := s.Fetch(t.Context(), "", func(_, _ int64) {}); !errors.Is(err, backup.ErrNoneFound) {
		t.Errorf("got error %v for the newest of no backups", err)
	}
}

func TestLeaderKeepsTheNewestBackupsInABucket(t *testing.T) {
	b := newTestBucket(t)
	for _, name := range []string{"limpet-c-1-20000101T000000Z.backup", "limpet-c-1-20010101T000000Z.backup", "limpet-c-2-20000101T000000Z.backup", "mine"} {
		b.Put("backups/of/limpet/"+name, nil)
	}
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	var led atomic.Bool // whether Leads was called before; the node is the leader only at the first call, so it writes one backup
	schedule := &backup.Schedule{
		To: b.open(t), Every: time.Millisecond, Keep: 2, Leads: func() bool { return !led.Swap(true) }, ClusterID: func() string { return "c-1" },
		Save: b.save, Saved: func(time.Time) {}, Log: hclog.NewNullLogger(),
		Checked: func(err error) {
			if err != nil {
				t.Error(err)
			}
		},
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		schedule.Run(ctx)
	}()
	for slices.Contains(b.Names(), "backups/of/limpet/limpet-c-1-20000101T000000Z.backup") && ctx.Err() == nil {
		select {
		case <-b.Changed():
		case <-ctx.Done():
		}
	}
	stop()
	<-ended
	names := b.Names()
	if len(names) != 4 || !slices.Contains(names, "backups/of/limpet/limpet-c-1-20010101T000000Z.backup") || !slices.Contains(names, "backups/of/limpet/mine") {
		t.Errorf("got objects %q, want the two newest backups, and the objects that aren't backups of this cluster", names)
	}
	newest, err := backup.Newest([]string{"limpet-c-1-20010101T000000Z.backup", "limpet-c-1-20260101T000000Z.backup", "mine"})
	if err != nil || newest != "limpet-c-1-20260101T000000Z.backup" {
		t.Errorf("got newest %q, %v", newest, err)
	}
	if _, err := b.open(t).Fetch(t.Context(), "", func(_, _ int64) {}); !errors.Is(err, backup.ErrSeveralClusters) {
		t.Errorf("got error %v for backups of two clusters", err)
	}
}

func TestRefusedRequestErrorHidesTheSecret(t *testing.T) {
	b := newTestBucket(t)
	b.Secret = "another"
	_, err := b.open(t).Create(t.Context(), "mine", func(w io.Writer) (clusterapi.Snapshot, error) { return b.save(t.Context(), w) })
	if err == nil || !strings.Contains(err.Error(), "AWS_SECRET_ACCESS_KEY") || strings.Contains(err.Error(), secret) {
		t.Errorf("got error %v", err)
	}
	if got := b.Names(); len(got) > 0 {
		t.Errorf("got objects %q, want none", got)
	}
}

func TestLocationErrorsHideSecrets(t *testing.T) {
	for location, want := range map[string]string{
		"s3://bucket":                                           "",
		"s3://bucket/a/b?region=eu-1":                           "",
		"s3://bucket?endpoint=http://127.0.0.1:9000":            "",
		"s3://bucket?endpoint=http://minio:9000&insecure=true":  "",
		"s3://bucket?endpoint=http://minio:9000":                "insecure=true",
		"s3://bucket?endpoint=minio:9000":                       "https://HOST",
		"s3://bucket?endpoint=https://key:" + "hush@minio":      "https://HOST",
		"s3://key:hush@bucket/x":                                "AWS_SECRET_ACCESS_KEY",
		"s3://key:hu/sh@bucket/x":                               "s3://BUCKET/PREFIX",
		"s3:///x":                                               "s3://BUCKET/PREFIX",
		"s3://bucket?acl=public":                                `"acl"`,
		"s3://bucket?insecure=perhaps":                          `"perhaps"`,
		"s3://UPPER_case?endpoint=https://minio.example.org:9k": "https://HOST",
	} {
		_, err := bucket.Open(bucket.Config{Location: location, Getenv: func(string) string { return "" }})
		if (err == nil) != (want == "") || (err != nil && (!strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hu"))) {
			t.Errorf("%s: got error %v, want %q", location, err, want)
		}
		if shown := bucket.Redact(location); strings.Contains(shown, "hu") && !strings.Contains(location, "endpoint") {
			t.Errorf("%s: got redacted %s, which contains a part of the secret", location, shown)
		}
	}
}

// Incomplete uploads cost money until they are removed. An upload that is new or still grows may belong to a backup that
// another node is sending.
func TestCleanRemovesOnlyOldUploadsOfTheCluster(t *testing.T) {
	b, hour := newTestBucket(t), time.Now().Add(-time.Hour)
	stay := []string{"backups/of/limpet/a-2", "backups/of/limpet/a-3", "backups/of/limpet/b-1", "backups/of/other/a-1"}
	day, recently := hour.Add(-23*time.Hour), hour.Add(10*time.Minute)
	b.AddIncompleteUpload(stay[0], recently)
	b.AddIncompleteUpload(stay[1], day, day, hour, recently)
	b.AddIncompleteUpload(stay[1], day, day, hour) // an earlier attempt with the same name
	b.AddIncompleteUpload(stay[2], hour)
	b.AddIncompleteUpload(stay[3], hour)
	b.AddIncompleteUpload("backups/of/limpet/a-1", hour)
	if err := b.open(t).Clean(t.Context(), "a-", time.Hour); err != nil {
		t.Fatal(err)
	}
	if got := b.IncompleteUploads(); !slices.Equal(got, stay) {
		t.Errorf("got remaining uploads %q, want %q", got, stay)
	}
}

func TestCleanKeepsUploadWithUnknownProgress(t *testing.T) {
	b := newTestBucket(t)
	b.AddIncompleteUpload("backups/of/limpet/a-1", time.Now().Add(-2*time.Hour))
	b.Refuses = func(r *http.Request) bool { return r.URL.Query().Has("part-number-marker") }
	if err := b.open(t).Clean(t.Context(), "a-", time.Hour); err == nil || len(b.IncompleteUploads()) != 1 {
		t.Errorf("got error %v and remaining uploads %q", err, b.IncompleteUploads())
	}
}
