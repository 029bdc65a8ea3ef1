package bucket_test

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"io"
	"net/http"
	"slices"
	"testing"

	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// writeRandom writes the content of a backup that has size bytes with its header.
func writeRandom(w io.Writer, size int) (clusterapi.Snapshot, error) {
	const headerSize = 512
	content := make([]byte, size-headerSize)
	_, _ = rand.Read(content)
	for piece := range slices.Chunk(content, 1300) {
		if _, err := w.Write(piece); err != nil {
			return clusterapi.Snapshot{}, err
		}
	}
	return clusterapi.Snapshot{Bytes: int64(len(content)), Sum: sha256.Sum256(content)}, nil
}

func TestBackupIsUploadedInParts(t *testing.T) {
	for size, want := range map[int][]int{
		1000: nil, 1001: {1000, 1}, 2000: {1000, 1000}, 5001: {1000, 1000, 1000, 2000, 1}, 7000: {1000, 1000, 1000, 2000, 2000},
	} {
		b := newTestBucket(t)
		s := b.open(t)
		s.SetPartSizes(1000, 3, 2000, 5)
		info, err := s.Create(t.Context(), "mine", func(w io.Writer) (clusterapi.Snapshot, error) {
			info, err := writeRandom(w, size)
			if hasBegun := len(b.IncompleteUploads()) > 0; hasBegun != (len(want) > 2) || len(b.Names()) > 0 {
				t.Errorf("%d bytes: before the end, got uploads %q and objects %q", size, b.IncompleteUploads(), b.Names())
			}
			return info, err
		})
		if got := b.PartSizes(); err != nil || !slices.Equal(got, want) {
			t.Fatalf("%d bytes: got parts %v, %v; want %v", size, got, err, want)
		}
		var progress [2]int64
		f, err := s.Fetch(t.Context(), "mine", func(done, total int64) { progress = [2]int64{done, total} })
		if err != nil || f.Sum != info.Sum {
			t.Fatalf("%d bytes: got another backup: %v", size, err)
		}
		_ = f.Close()
		if progress != [2]int64{int64(size), int64(size)} {
			t.Errorf("%d bytes: got the progress %v", size, progress)
		}
	}
}

func TestTebibyteFitsIntoAnUpload(t *testing.T) {
	if got := newTestBucket(t).open(t).MaxBytes(); got < 1<<40 {
		t.Errorf("got room for %d bytes", got)
	}
}

func TestFailedUploadLeavesNothing(t *testing.T) {
	refusePart := func(number string) func(*http.Request) bool {
		return func(r *http.Request) bool { return r.URL.Query().Get("partNumber") == number }
	}
	for name, c := range map[string]struct {
		extraBytes int
		refuses    func(*http.Request) bool
		atEnd      func(info *clusterapi.Snapshot, cancel func()) error
	}{
		"too many parts":     {extraBytes: 1},
		"middle part":        {refuses: refusePart("3")},
		"last part":          {refuses: refusePart("5")},
		"first part":         {refuses: refusePart("1")},
		"completion":         {refuses: func(r *http.Request) bool { return r.Method == http.MethodPost && r.URL.Query().Has("uploadId") }},
		"error of the node":  {atEnd: func(*clusterapi.Snapshot, func()) error { return errors.New("the node has stopped") }},
		"different checksum": {atEnd: func(info *clusterapi.Snapshot, _ func()) error { info.Sum[0]++; return nil }},
		"different size":     {atEnd: func(info *clusterapi.Snapshot, _ func()) error { info.Bytes++; return nil }},
		"cancelled":          {atEnd: func(_ *clusterapi.Snapshot, cancel func()) error { cancel(); return nil }},
	} {
		b := newTestBucket(t)
		b.Refuses = c.refuses
		s := b.open(t)
		s.SetPartSizes(1000, 5, 1000, 5)
		ctx, cancel := context.WithCancel(t.Context())
		_, err := s.Create(ctx, "mine", func(w io.Writer) (clusterapi.Snapshot, error) {
			info, err := writeRandom(w, 5000+c.extraBytes)
			if c.atEnd != nil {
				err = c.atEnd(&info, cancel)
			}
			return info, err
		})
		cancel()
		if err == nil || len(b.Names()) > 0 || len(b.IncompleteUploads()) > 0 {
			t.Errorf("%s: got error %v, objects %q and uploads %q", name, err, b.Names(), b.IncompleteUploads())
		}
	}
}
