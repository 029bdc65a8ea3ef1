package backup

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"io"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// An operator can upload any file. If seals is true, the test adds a valid header to data. Otherwise, data contains the
// header.
func FuzzBackup(f *testing.F) {
	m := fsm.NewMachine()
	m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: 5, Wall: 6}, Commands: []fsm.Command{{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{
		TenantId: "11111111-1111-4111-8111-111111111111", TenantName: "default", ClusterId: "c-1", KeyId: "k", Key: []byte{1}, Level: state.NewestLevel,
	}}}}})
	var content, plain bytes.Buffer
	info, err := Write(&content, m.View(), nil, time.UnixMilli(1))
	if err = errors.Join(err, m.View().WriteSnapshot(&plain)); err != nil {
		f.Fatal(err)
	}
	head, err := encodeHeader(info)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(content.Bytes(), true)
	f.Add(plain.Bytes(), true)
	f.Add(append(head, content.Bytes()...), false)
	dir := f.TempDir()
	f.Fuzz(func(t *testing.T, data []byte, seals bool) {
		if seals {
			head, err := encodeHeader(clusterapi.Snapshot{Level: state.NewestLevel, ClusterID: "c-1", Seq: m.View().Seq(), Bytes: int64(len(data)), Sum: sha256.Sum256(data)})
			if err != nil {
				t.Fatal(err)
			}
			data = append(head, data...)
		}
		b, err := Receive(dir, bytes.NewReader(data))
		if err != nil {
			return
		}
		defer func() { _ = b.Close() }()
		s, err := b.State(state.Stamp{}, 0)
		if err != nil {
			return
		}
		var again bytes.Buffer
		if _, err := Write(&again, s.View, func(io.Writer) error { return nil }, time.UnixMilli(1)); err != nil {
			t.Fatal(err)
		}
		if same, err := state.ReadSnapshot(compress.ReadSnapshot(&again)); err != nil || same.Hash() != s.Hash() {
			t.Errorf("encoded again, got another state: %v", err)
		}
	})
}
