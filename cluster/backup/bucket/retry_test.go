package bucket_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/cluster/backup/bucket"
	"github.com/limpet-dev/limpet/cluster/backup/buckettest"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// pipeListener is a network in memory, so that requests run in virtual time.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
	delay  time.Duration // of each large write of a client
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

func (*pipeListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 9000} }

func (l *pipeListener) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	select {
	case l.conns <- server:
		return slowConn{client, l}, nil
	case <-l.closed:
		return nil, syscall.ECONNREFUSED
	}
}

type slowConn struct {
	net.Conn

	network *pipeListener
}

// Write delays only the pieces of a large body, because a handshake has a limit of its own.
func (c slowConn) Write(p []byte) (int, error) {
	if len(p) > 8<<10 {
		time.Sleep(c.network.delay)
	}
	return c.Conn.Write(p)
}

const partSize = 100_000

// newVirtualBucket returns a store in virtual time, and a client with small parts.
func newVirtualBucket(t *testing.T) (*testBucket, *bucket.Bucket, *pipeListener) {
	t.Helper()
	l := &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
	b := newTestBucketAt(t, l)
	b.config.SetDial(l.dial)
	s := b.open(t)
	s.SetPartSizes(partSize, 10, partSize, 10)
	return b, s, l
}

func createRandom(ctx context.Context, s backup.Store, name string, size int) (clusterapi.Snapshot, error) {
	return s.Create(ctx, name, func(w io.Writer) (clusterapi.Snapshot, error) { return writeRandom(w, size) })
}

func mustFetch(t *testing.T, s *bucket.Bucket, name string, want clusterapi.Snapshot) {
	t.Helper()
	f, err := s.Fetch(t.Context(), name, func(_, _ int64) {})
	if err != nil || f.Sum != want.Sum {
		t.Fatalf("%s: got another backup, or the error %v", name, err)
	}
	_ = f.Close()
}

func hasParameter(method, name string) func(*http.Request) bool {
	return func(r *http.Request) bool { return r.Method == method && r.URL.Query().Has(name) }
}

func hasNoParameter(method string) func(*http.Request) bool {
	return func(r *http.Request) bool { return r.Method == method && r.URL.RawQuery == "" }
}

func TestEachRequestSurvivesEachFault(t *testing.T) {
	for request, matches := range map[string]func(*http.Request) bool{
		"region": hasParameter(http.MethodGet, "location"), "whole upload": hasNoParameter(http.MethodPut),
		"beginning": hasParameter(http.MethodPost, "uploads"), "part": buckettest.IsPart, "completion": buckettest.IsCompletion,
		"download": buckettest.IsDownload, "removal": hasNoParameter(http.MethodDelete), "list": hasParameter(http.MethodGet, "list-type"),
		"list of uploads": hasParameter(http.MethodGet, "uploads"), "list of parts": hasParameter(http.MethodGet, "uploadId"),
		"abort": hasParameter(http.MethodDelete, "uploadId"),
	} {
		for fault, limit := range map[buckettest.Fault]time.Duration{
			buckettest.Unavailable: 2 * time.Second, buckettest.BreakRequest: 7 * time.Second, buckettest.LoseAnswer: 2 * time.Second, buckettest.BreakAnswer: 2 * time.Second,
			buckettest.StallRequest: bucket.MaxSilence + 7*time.Second, buckettest.StallAnswer: bucket.MaxSilence + 7*time.Second,
		} {
			t.Run(request+"/"+string(fault), func(t *testing.T) {
				testkit.Within(t, limit, func(t *testing.T) {
					b, s, _ := newVirtualBucket(t)
					b.Region = "eu-1"
					b.AddIncompleteUpload("backups/of/limpet/old", time.Now().Add(-time.Hour))
					b.Proxy.Plan(matches, fault)
					for name, size := range map[string]int{"small": partSize, "large": 3 * partSize} {
						info, err := createRandom(t.Context(), s, name, size)
						if err != nil {
							t.Fatal(err)
						}
						mustFetch(t, s, name, info)
					}
					if err := errors.Join(s.Remove(t.Context(), "small"), s.Clean(t.Context(), "", 0)); err != nil {
						t.Error(err)
					}
					if names, err := s.Names(t.Context(), ""); err != nil || !slices.Equal(names, []string{"large"}) {
						t.Errorf("got the backups %q, %v", names, err)
					}
					if uploads, faults := b.IncompleteUploads(), b.Proxy.Pending(); len(uploads) > 0 || len(faults) > 0 {
						t.Errorf("got the incomplete uploads %q, and the unused faults %q", uploads, faults)
					}
				})
			})
		}
	}
}

func TestUploadOutlastsAnOutageOfMinutes(t *testing.T) {
	testkit.Within(t, bucket.RetryFor, func(t *testing.T) {
		b, s, _ := newVirtualBucket(t)
		b.Proxy.Plan(buckettest.IsPart, slices.Repeat([]buckettest.Fault{buckettest.Unavailable}, 14)...)
		info, err := createRandom(t.Context(), s, "mine", 3*partSize)
		if err != nil {
			t.Fatal(err)
		}
		mustFetch(t, s, "mine", info)
	})
}

func TestSlowUploadIsNoStall(t *testing.T) {
	testkit.Within(t, time.Hour, func(t *testing.T) {
		b, _, network := newVirtualBucket(t)
		network.delay = bucket.MaxSilence - time.Second
		b.config.OnRetry = func(err error) { t.Error(err) }
		s := b.open(t)
		testkit.TakesBetween(t, 2*bucket.RetryFor, time.Hour, func() {
			if _, err := createRandom(t.Context(), s, "mine", 2*partSize); err != nil {
				t.Error(err)
			}
		})
	})
}

func TestDownloadContinuesWhereItBroke(t *testing.T) {
	testkit.Within(t, 6*time.Minute, func(t *testing.T) {
		b, s, _ := newVirtualBucket(t)
		info, err := createRandom(t.Context(), s, "mine", 10*partSize)
		if err != nil {
			t.Fatal(err)
		}
		var ranges []string
		b.Refuses = func(r *http.Request) bool {
			ranges = append(ranges, r.Header.Get("Range"))
			return false
		}
		// Together, the stalls are longer than the time for retries.
		b.Proxy.Plan(buckettest.IsDownload, append(slices.Repeat([]buckettest.Fault{buckettest.StallAnswer}, 5), buckettest.BreakAnswer)...)
		mustFetch(t, s, "mine", info)
		if want := []string{"", "bytes=900000-", "bytes=990000-", "bytes=999000-", "bytes=999900-", "bytes=999990-", "bytes=999999-"}; !slices.Equal(ranges, want) {
			t.Errorf("got the ranges %q, want %q", ranges, want)
		}
	})
}

func TestDownloadNeverJoinsWrongPieces(t *testing.T) {
	for want, disturb := range map[string]func(*testBucket, *http.Request){
		"replaced":       func(b *testBucket, _ *http.Request) { b.Put("backups/of/limpet/mine", make([]byte, partSize)) },
		"can't continue": func(_ *testBucket, r *http.Request) { r.Header.Del("Range") },
	} {
		testkit.Within(t, 2*time.Second, func(t *testing.T) {
			b, s, _ := newVirtualBucket(t)
			if _, err := createRandom(t.Context(), s, "mine", partSize); err != nil {
				t.Fatal(err)
			}
			b.Proxy.Plan(buckettest.IsDownload, buckettest.BreakAnswer)
			b.Refuses = func(r *http.Request) bool {
				if r.Header.Get("Range") != "" {
					disturb(b, r)
				}
				return false
			}
			if _, err := s.Fetch(t.Context(), "mine", func(_, _ int64) {}); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got the error %v, want %q", err, want)
			}
		})
	}
}

// The store gives the same answer as after a completion whose answer was lost.
func TestRemovedUploadIsNotMistakenForAnOlderBackup(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		b, s, _ := newVirtualBucket(t)
		older, err := createRandom(t.Context(), s, "mine", 3*partSize)
		if err != nil {
			t.Fatal(err)
		}
		b.Refuses = func(r *http.Request) bool {
			if buckettest.IsCompletion(r) {
				if err := s.Clean(t.Context(), "", 0); err != nil {
					t.Error(err)
				}
			}
			return false
		}
		if _, err := createRandom(t.Context(), s, "mine", 3*partSize); err == nil {
			t.Error("got no error")
		}
		mustFetch(t, s, "mine", older)
	})
}

func TestWrongEndpointFailsWithinSeconds(t *testing.T) {
	testkit.Within(t, 4*time.Second, func(t *testing.T) {
		_, s, network := newVirtualBucket(t)
		_ = network.Close()
		if _, err := s.Names(t.Context(), ""); !errors.Is(err, bucket.ErrUnavailable) || !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("got the error %v", err)
		}
	})
}

func TestStalledBackupFailsAndIsRepeated(t *testing.T) {
	testkit.Within(t, 7*time.Minute, func(t *testing.T) {
		b, s, _ := newVirtualBucket(t)
		b.Proxy.Plan(buckettest.IsPart, slices.Repeat([]buckettest.Fault{buckettest.StallRequest}, 4)...)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var results []error
		(&backup.Schedule{
			To: s, Every: time.Hour, Keep: 2, Leads: func() bool { return true }, ClusterID: func() string { return "c-1" },
			Save:  func(_ context.Context, w io.Writer) (clusterapi.Snapshot, error) { return writeRandom(w, 5*partSize) },
			Saved: func(time.Time) {}, Log: hclog.NewNullLogger(),
			Checked: func(err error) {
				if results = append(results, err); err == nil {
					stop()
				}
			},
		}).Run(ctx)
		if len(results) != 2 || !errors.Is(results[0], bucket.ErrUnavailable) || len(b.Names()) != 1 || len(b.IncompleteUploads()) > 0 {
			t.Errorf("got the results %v, the backups %q and the incomplete uploads %q", results, b.Names(), b.IncompleteUploads())
		}
	})
}
