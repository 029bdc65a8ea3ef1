package bucket

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"

	"github.com/minio/minio-go/v7"

	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/internal/host/files"
)

// Fetch downloads a backup to a temporary file and verifies it. If name is empty, it downloads the newest automatic
// backup. The file is deleted when the caller closes it. progress is called with the downloaded and the total bytes.
func (b *Bucket) Fetch(ctx context.Context, name string, progress func(done, total int64)) (f *backup.File, err error) {
	if name == "" {
		names, err := b.Names(ctx, "")
		if err == nil {
			name, err = backup.Newest(names)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", b, err)
		}
	}
	d := &download{ctx: ctx, bucket: b, key: b.path + name, progress: progress}
	defer d.closeBody()
	if err := b.retry(ctx, d.openBody); err != nil {
		return nil, fmt.Errorf("%s%s: %w", b, name, b.explainError("download the backup", err))
	}
	dir := files.TempDir()
	if dir != os.TempDir() { // it may be the disk of a running node
		if err := logstore.CheckRoom(dir, uint64(max(0, d.size))); err != nil {
			return nil, fmt.Errorf("download the backup %s%s: %w, or set TMPDIR", b, name, err)
		}
	}
	if f, err = backup.Receive(dir, d); err != nil {
		return nil, fmt.Errorf("%s%s: %w", b, name, b.explainError("download the backup", err))
	}
	return f, nil
}

// download reads one version of an object. If the answer breaks, it requests the rest.
type download struct {
	ctx      context.Context //nolint:containedctx // io.Reader has no parameter for it
	bucket   *Bucket
	key      string
	progress func(done, total int64)

	etag   string // identifies the version
	size   int64
	offset int64         // number of bytes that Read has returned
	body   io.ReadCloser // the answer that continues at offset; nil after it has broken
}

// Read implements [io.Reader]. Each call has its own time for retries, so a download can break any number of times.
func (d *download) Read(p []byte) (n int, _ error) {
	isComplete := false
	if err := d.bucket.retry(d.ctx, func() (err error) {
		if d.body == nil {
			if err := d.openBody(); err != nil {
				return err
			}
		}
		n, err = d.body.Read(p)
		// The body returns its error again at the next call. A body that is cut off returns io.ErrUnexpectedEOF.
		if isComplete = errors.Is(err, io.EOF); isComplete || n > 0 || err == nil {
			return nil
		}
		d.closeBody()
		return err
	}); err != nil {
		return 0, err
	}
	d.offset += int64(n)
	d.progress(d.offset, d.size)
	if isComplete {
		return n, io.EOF
	}
	return n, nil
}

// openBody requests the object from offset on.
func (d *download) openBody() error {
	var options minio.GetObjectOptions
	if d.offset > 0 {
		options.Set("Range", fmt.Sprintf("bytes=%d-", d.offset))
		options.Set("If-Match", `"`+d.etag+`"`)
	}
	body, object, header, err := d.bucket.core().GetObject(d.ctx, d.bucket.name, d.key, options)
	if err != nil {
		return err //nolint:wrapcheck // Fetch uses explainError
	}
	switch d.body = body; {
	case d.offset == 0:
		d.etag, d.size = object.ETag, object.Size
	case !strings.HasPrefix(header.Get("Content-Range"), fmt.Sprintf("bytes %d-", d.offset)):
		d.closeBody()
		return minio.ErrorResponse{StatusCode: http.StatusNotImplemented, Message: "the connection broke, and the store can't continue a download; run the command again"}
	}
	return nil
}

func (d *download) closeBody() {
	if d.body != nil {
		_ = d.body.Close()
		d.body = nil
	}
}
