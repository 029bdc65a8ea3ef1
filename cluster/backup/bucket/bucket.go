package bucket

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/internal/files"
)

// Bucket is a [backup.Store] in a bucket of an object store. All its objects have a common prefix, the path.
type Bucket struct {
	client     *minio.Client
	name, path string
	partSizes  partSizes
}

// String implements [backup.Store].
func (b *Bucket) String() string { return Scheme + b.name + "/" + b.path }

// AsFolder treats the path as a folder, even if the path doesn't end with a slash. It returns the store of the objects in
// this folder.
func (b *Bucket) AsFolder() *Bucket {
	c := *b
	if c.path != "" && !strings.HasSuffix(c.path, "/") {
		c.path += "/"
	}
	return &c
}

// Split treats the path as the name of an object. It returns the store of the object's folder and the object's name
// there, which is "" if the path ends with a slash.
func (b *Bucket) Split() (*Bucket, string) {
	c := *b
	folder, name := path.Split(b.path)
	c.path = folder
	return &c, name
}

// Names implements [backup.Store].
func (b *Bucket) Names(ctx context.Context, prefix string) (names []string, err error) {
	ctx, cancel := context.WithCancel(ctx) // cancel ends the listing after an error
	defer cancel()
	for o := range b.client.ListObjects(ctx, b.name, minio.ListObjectsOptions{Prefix: b.path + prefix}) {
		if o.Err != nil {
			return nil, b.explainError("list the backups", o.Err)
		}
		names = append(names, strings.TrimPrefix(o.Key, b.path))
	}
	return names, nil
}

// Remove implements [backup.Store].
func (b *Bucket) Remove(ctx context.Context, name string) error {
	return b.explainError("remove a backup", b.client.RemoveObject(ctx, b.name, b.path+name, minio.RemoveObjectOptions{}))
}

// Clean implements [backup.Store]. It removes incomplete multipart uploads, because large backups are sent in parts.
func (b *Bucket) Clean(ctx context.Context, prefix string, idle time.Duration) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for u := range b.client.ListIncompleteUploads(ctx, b.name, b.path+prefix, true) {
		if u.Err != nil {
			return b.explainError("list incomplete uploads", u.Err)
		}
		isActive, failed := b.hasGrownSince(ctx, u, time.Now().Add(-idle))
		if failed == nil && !isActive {
			failed = b.abort(ctx, u.Key, u.UploadID)
		}
		err = errors.Join(err, failed)
	}
	return err
}

// hasGrownSince reports whether an upload has begun or has received a part after the given time.
func (b *Bucket) hasGrownSince(ctx context.Context, u minio.ObjectMultipartInfo, since time.Time) (bool, error) {
	if u.Initiated.After(since) {
		return true, nil
	}
	for after := 0; ; {
		page, err := b.core().ListObjectParts(ctx, b.name, u.Key, u.UploadID, after, 0)
		if err != nil {
			return false, b.explainError("list the parts of an incomplete upload", err)
		}
		if slices.ContainsFunc(page.ObjectParts, func(p minio.ObjectPart) bool { return p.LastModified.After(since) }) {
			return true, nil
		}
		if !page.IsTruncated || page.NextPartNumberMarker <= after {
			return false, nil
		}
		after = page.NextPartNumberMarker
	}
}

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
	o, object, _, err := b.core().GetObject(ctx, b.name, b.path+name, minio.GetObjectOptions{})
	if err != nil {
		return nil, fmt.Errorf("%s%s: %w", b, name, b.explainError("download the backup", err))
	}
	defer func() { _ = o.Close() }()
	dir := files.TempDir()
	if dir != os.TempDir() { // it may be the disk of a running node
		if err := logstore.CheckRoom(dir, uint64(max(0, object.Size))); err != nil {
			return nil, fmt.Errorf("download the backup %s%s: %w, or set TMPDIR", b, name, err)
		}
	}
	var done int64
	count := writerFunc(func(p []byte) (int, error) {
		done += int64(len(p))
		progress(done, object.Size)
		return len(p), nil
	})
	if f, err = backup.Receive(dir, io.TeeReader(o, count)); err != nil {
		return nil, fmt.Errorf("%s%s: %w", b, name, b.explainError("download the backup", err))
	}
	return f, nil
}

// explainError adds advice for the operator to an error of the object store. what describes the failed operation. The
// errors contain no credentials.
func (b *Bucket) explainError(what string, err error) error {
	if err == nil {
		return nil
	}
	answer, ok := errors.AsType[minio.ErrorResponse](err)
	if !ok {
		return err
	}
	var next string
	switch answer.Code {
	case minio.NoSuchBucket:
		next = "create the bucket, or use another one"
	case minio.NoSuchKey:
		return fmt.Errorf("%s: %w: no backup has this name; to use the newest backup in a folder, end the location with /", what, os.ErrNotExist)
	case minio.AccessDenied, "InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken":
		next = "use credentials with permission to read, write, list and delete there: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or a credentials file"
	case "RequestTimeTooSkewed":
		next = "correct the clock of this machine"
	default:
		return fmt.Errorf("%s in %s: %w", what, b, err)
	}
	return fmt.Errorf("%s in %s: %w; %s", what, b, err, next)
}
