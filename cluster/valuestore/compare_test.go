package valuestore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// breakingConn is the sender's end of a connection that breaks after some bytes.
type breakingConn struct {
	net.Conn

	written, limit int
	onBreak        func() // may be nil
}

func (c *breakingConn) Write(p []byte) (int, error) {
	if c.written += len(p); c.written <= c.limit {
		return c.Conn.Write(p)
	}
	if c.onBreak != nil {
		c.onBreak()
	}
	return 0, errors.Join(io.ErrClosedPipe, c.Close())
}

const noLimit = 1 << 30

// sendPart takes a snapshot, and sends its values until the connection breaks. It returns the number of bytes on the connection.
func (n *testNode) sendPart(to *testNode, limit int) int {
	n.t.Helper()
	n.snapshot()
	ours, theirs := net.Pipe()
	conn := &breakingConn{Conn: ours, limit: limit}
	var serving sync.WaitGroup
	serving.Go(func() { to.Serve(theirs, "sender") })
	err := n.Send(n.t.Context(), conn, n.state.ValuesID())
	if serving.Wait(); (err != nil) != (conn.written > limit) {
		n.t.Fatalf("got %v after %d of %d bytes", err, conn.written, limit)
	}
	return conn.written
}

// fillMebibytes stores 64 keys for each mebibyte.
func (n *testNode) fillMebibytes(mebibytes int) {
	text := clustertest.RandomText(1, 1<<20)
	for i := range 64 * mebibytes {
		n.set(numberedKey(i), "f", text[i%64<<14:][:1<<14])
	}
}

func (n *testNode) checkInstalled(from *testNode) {
	n.t.Helper()
	must(n.t, n.install(from, from.snapshots.copy().kept[0]))
	if n.checkValues(); slices.Contains(n.directories(), "draft") {
		n.t.Errorf("got the directories %v", n.directories())
	}
}

func TestTransferSendsOnlyWhatTheReceiverLacks(t *testing.T) {
	const mebibyte = 1 << 20
	// The sender has 4 MiB, and changes three keys after each of these cases.
	for name, c := range map[string]struct {
		before func(from, to *testNode)
		sent   int // in MiB
	}{
		"new node":        {func(_, _ *testNode) {}, 4},
		"broken transfer": {func(from, to *testNode) { from.sendPart(to, 3*mebibyte) }, 1},
		"broken again, before the earlier end": {func(from, to *testNode) {
			from.sendPart(to, 3*mebibyte)
			from.set(numberedKey(70), "f", clustertest.RandomText(2, mebibyte/4))
			from.sendPart(to, mebibyte/8)
			from.set(numberedKey(70), "f", "short")
		}, 1},
		"no snapshot has followed": {func(from, to *testNode) { from.sendPart(to, noLimit) }, 0},
		"returning node":           {func(from, to *testNode) { must(to.t, to.install(from, from.snapshot())) }, 0},
		"an hour later": {func(from, to *testNode) {
			from.sendPart(to, 3*mebibyte)
			time.Sleep(keepReceivedFor + time.Second)
		}, 4},
		"erasure": {func(from, to *testNode) {
			from.sendPart(to, 3*mebibyte)
			if isErased, err := to.Compact(to.t.Context(), func(_, _ int64) error { return nil }); err != nil || !isErased() {
				to.t.Errorf("the erasure waits for the partial copy, or has failed: %v", err)
			}
		}, 4},
		"restart": {func(from, to *testNode) {
			from.sendPart(to, 3*mebibyte)
			to.Close()
			*to = *openNode(to.t, to.fs, to.snapshots)
		}, 4},
		"damaged copy": {func(from, to *testNode) {
			from.sendPart(to, 3*mebibyte)
			for path, content := range readFiles(to.t, to.fs) {
				content[len(content)/3] ^= 1
				f, err := to.fs.Create(path, vfs.WriteCategoryUnspecified)
				must(to.t, err)
				_, err = f.Write(content)
				must(to.t, errors.Join(err, f.Close()))
			}
		}, 3},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				from, to := newNode(t), newNode(t)
				from.fillMebibytes(4)
				secret := clustertest.RandomText(3, 40)
				from.set(numberedKey(9), "secret", secret)
				c.before(from, to)
				from.remove(numberedKey(9), "secret")
				from.deleteKey(numberedKey(50))
				from.appendItem(numberedKey(100), "lines", "1")
				if sent := from.sendPart(to, noLimit); (sent+mebibyte/2)/mebibyte != c.sent {
					t.Errorf("sent %d kB, want about %d MiB", sent>>10, c.sent)
				}
				to.checkInstalled(from)
				for path, content := range readFiles(t, to.fs) {
					if strings.Contains(path, livePrefix) && clustertest.ContainsPiece(content, secret) {
						t.Errorf("%s has the deleted text", path)
					}
				}
			})
		})
	}
}

func TestTransferEndsWithTheRightValuesAfterAnyBreaks(t *testing.T) {
	for seed := range uint64(10) {
		synctest.Test(t, func(t *testing.T) {
			r, from, to := rand.New(rand.NewPCG(2, seed)), newNode(t), newNode(t)
			from.fill("stays")
			text := clustertest.RandomText(seed, 200<<10)
			for range 8 {
				for range r.IntN(30) {
					switch key := fmt.Sprint(r.IntN(40)); r.IntN(4) {
					case 0:
						from.deleteKey(key)
					case 1:
						from.appendItem(key, "lines", "1")
					default:
						from.set(key, "f", text[:1+r.IntN(len(text))])
					}
				}
				limit := idBytes + r.IntN(1<<20)
				if from.sendPart(to, limit) <= limit && r.IntN(2) == 0 {
					to.checkInstalled(from)
				}
			}
			to.checkInstalled(from)
		})
	}
}

func TestNewSenderContinuesTheTransferOfASilentOne(t *testing.T) {
	// The new sender has the name "sender". With the same name, the earlier transfer could still be alive.
	for name, wait := range map[string]time.Duration{"former leader": 0, "sender": 10 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			from, to := newNode(t), newNode(t)
			from.fillMebibytes(4)
			from.snapshot()
			ours, theirs := net.Pipe()
			ctx, cancel := context.WithCancel(t.Context())
			var former sync.WaitGroup
			defer former.Wait()
			defer cancel()
			id := from.state.ValuesID()
			former.Go(func() { to.Serve(theirs, name) })
			former.Go(func() {
				_ = from.Send(ctx, &breakingConn{Conn: ours, limit: 3 << 20, onBreak: func() { <-ctx.Done() }}, id)
			})
			time.Sleep(time.Second)
			from.set("new", "f", "1")
			began := time.Now()
			if sent := from.sendPart(to, noLimit); sent > 5<<20/4 || (time.Since(began)-wait).Abs() > 50*time.Millisecond {
				t.Errorf("sent %d kB in %s", sent>>10, time.Since(began))
			}
			to.checkInstalled(from)
		})
	}
}

func TestContinuedTransferIsQuickAndNeedsRoomForOneCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		from, to := newNode(t), newNode(t)
		from.fillMebibytes(70)
		from.sendPart(to, 66<<20)
		var most int64
		to.checkRoom = func(uint64) error { most = max(most, (&smallDisk{node: to}).used()); return nil }
		from.set("new", "f", "1")
		began := time.Now()
		from.sendPart(to, noLimit)
		if took := time.Since(began); most > 68<<20 || took > 350*time.Millisecond {
			t.Errorf("the tables have taken %d MiB, and the transfer %s", most>>20, took)
		}
		to.checkInstalled(from)
	})
}

// After damage, the older checkpoint may be the only intact copy.
func TestContinuedTransferKeepsTheOlderCheckpointIfTheRestFits(t *testing.T) {
	for missing, want := range map[uint64]int{2 << 20: 2, 0: 1} {
		synctest.Test(t, func(t *testing.T) {
			from, to := newNode(t), newNode(t)
			from.fillMebibytes(4)
			for _, text := range []string{"older", "newer"} {
				to.fill(text)
				to.snapshot()
			}
			to.noteDamage(BrokenFile, errIncomplete)
			from.sendPart(to, 3<<20)
			to.checkRoom = func(more uint64) error {
				if more > missing+receivedTableBytes {
					return clusterapi.ErrNoRoom
				}
				return nil
			}
			from.sendPart(to, 1<<10)
			if got := strings.Count(fmt.Sprint(to.directories()), "checkpoint"); got != want {
				t.Errorf("with room for %d bytes: got %d checkpoints, want %d", missing, got, want)
			}
		})
	}
}

// A node can catch up from the next leader's log instead. Its partial copy must not take the room that a compaction needs.
func TestCompactionBeginsByDeletingThePartialCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		from, to := newNode(t), newNode(t)
		from.fillMebibytes(2)
		to.fill("a")
		from.sendPart(to, 1<<20)
		_, err := to.Compact(t.Context(), func(_, _ int64) error {
			if slices.Contains(to.directories(), "draft") {
				return errors.New("the partial copy still exists")
			}
			return nil
		})
		must(t, err)
	})
}

func TestOpenOffersOfLargeRowsNeedLittleMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		from, to := newNode(t), newNode(t)
		text := strings.Repeat("x", maxOpenBytes/2)
		for i := range 5 {
			from.set(numberedKey(i), "f", text)
		}
		must(t, to.install(from, from.snapshot()))

		ours, theirs := net.Pipe()
		var offers []byte
		var reading sync.WaitGroup
		reading.Go(func() { offers, _ = io.ReadAll(theirs) }) // a sender that never decides
		time.AfterFunc(time.Second, func() { _ = theirs.Close() })
		newRowReceiver(ours, to.state.ValuesID(), (*partialCopy)(nil).rowsWith(to.live.Load())).close()
		if reading.Wait(); strings.Count(string(offers), offerPrefix) != 2 {
			t.Errorf("got the lines %q, want two offers", offers)
		}

		from.set("new", "f", "1")
		from.sendPart(to, noLimit) // each decision makes room for the next offer
		to.checkInstalled(from)
	})
}
