package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// fakeStore is a store that contains automatic backups of the given ages. It records all calls that change it.
type fakeStore struct {
	backupAges []time.Duration
	removeErr  error // error that Remove returns
	calls      []string
}

func (s *fakeStore) record(format string, a ...any) {
	s.calls = append(s.calls, fmt.Sprintf(format, a...))
}

func (*fakeStore) String() string { return "shelf" }

func (s *fakeStore) Names(_ context.Context, prefix string) (names []string, err error) {
	for _, age := range s.backupAges {
		names = append(names, prefix+time.Now().Add(-age).UTC().Format(timeLayout)+Suffix)
	}
	return append(names, prefix+"by-hand"+Suffix, prefix+"x-20000101T000000Z"+Suffix), nil
}

func (s *fakeStore) Create(_ context.Context, name string, fill func(io.Writer) (clusterapi.Snapshot, error)) (clusterapi.Snapshot, error) {
	s.record("create %s", name)
	return fill(io.Discard)
}

func (s *fakeStore) Remove(_ context.Context, name string) error {
	_, at, _ := parseName(name)
	s.record("remove %v", time.Since(at))
	return s.removeErr
}

func (s *fakeStore) Clean(_ context.Context, prefix string, age time.Duration) error {
	s.record("clean %s %v", prefix, age)
	return errors.New("a failed cleanup must not prevent a backup")
}

// Every node reports the age of the newest backup, but only the leader writes the next one.
func TestScheduleWritesDueBackupsAndRemovesOldOnes(t *testing.T) {
	const made = "create limpet-a_b-20000101T000000Z.backup"
	clean := "clean limpet-a_b- 1h0m0s"
	for name, c := range map[string]struct {
		ages    []time.Duration
		follows bool
		id      string
		want    []string
	}{
		"no backups":                     {nil, false, "aXb", []string{clean, made, "saved 0s"}},
		"no backups, follower":           {nil, true, "aXb", nil},
		"no cluster yet":                 {nil, false, "", nil},
		"exactly as old as the interval": {[]time.Duration{3 * time.Hour}, false, "aXb", []string{"saved 3h0m0s", clean, made, "saved 0s"}},
		"the same, follower":             {[]time.Duration{3 * time.Hour}, true, "aXb", []string{"saved 3h0m0s"}},
		"a second younger":               {[]time.Duration{3*time.Hour - time.Second, 9 * time.Hour}, false, "aXb", []string{"saved 2h59m59s"}},
		"slightly in the future":         {[]time.Duration{9 * time.Hour, -time.Minute}, false, "aXb", []string{"saved -1m0s"}},
		"too far in the future":          {[]time.Duration{-61 * time.Second}, false, "aXb", []string{clean, made, "saved 0s"}},
		"fewer than the limit":           {[]time.Duration{5 * time.Hour, 4 * time.Hour}, false, "aXb", []string{"saved 4h0m0s", clean, made, "saved 0s"}},
		"more than the limit":            {[]time.Duration{5 * time.Hour, 7 * time.Hour, 4 * time.Hour, 6 * time.Hour}, false, "aXb", []string{"saved 4h0m0s", clean, made, "saved 0s", "remove 7h0m0s", "remove 6h0m0s"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			store := &fakeStore{backupAges: c.ages}
			s := &Schedule{
				To: store, Every: 3 * time.Hour, Keep: 3, Log: hclog.NewNullLogger(),
				Leads: func() bool { return !c.follows }, ClusterID: func() string { return c.id },
				Save:  func(context.Context, io.Writer) (clusterapi.Snapshot, error) { return clusterapi.Snapshot{}, nil },
				Saved: func(at time.Time) { store.record("saved %v", time.Since(at)) },
			}
			if err := s.backUpIfDue(t.Context()); err != nil || !slices.Equal(store.calls, c.want) {
				t.Errorf("%s: got calls %q, %v; want %q", name, store.calls, err, c.want)
			}
			if store.calls, store.removeErr = nil, errors.New("access denied"); len(c.ages) > 3 {
				if err := s.backUpIfDue(t.Context()); !errors.Is(err, store.removeErr) || len(store.calls) != len(c.want) {
					t.Errorf("failed removal: got calls %q, %v", store.calls, err)
				}
			}
		})
	}
}
