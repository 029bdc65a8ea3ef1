package bucket

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
)

// Bucket is a [backup.Store] in a bucket of an object store. All its objects have a common prefix, the path.
type Bucket struct {
	client     *minio.Client
	name, path string
	partSizes  partSizes
	onRetry    func(error) // may be nil
	// hasAnswered is true once the store has answered a request. Copies of the Bucket share it.
	hasAnswered *atomic.Bool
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
	if err := b.retry(ctx, func() (err error) {
		names = nil
		for o := range b.client.ListObjects(ctx, b.name, minio.ListObjectsOptions{Prefix: b.path + prefix}) {
			names, err = append(names, strings.TrimPrefix(o.Key, b.path)), cmp.Or(err, o.Err)
		}
		return cmp.Or(err, ctx.Err()) // a cancelled listing can end without an error
	}); err != nil {
		return nil, b.explainError("list the backups", err)
	}
	return names, nil
}

// Remove implements [backup.Store].
func (b *Bucket) Remove(ctx context.Context, name string) error {
	return b.explainError("remove a backup", b.retry(ctx, func() error {
		return b.client.RemoveObject(ctx, b.name, b.path+name, minio.RemoveObjectOptions{})
	}))
}

// Clean implements [backup.Store]. It removes incomplete multipart uploads, because large backups are sent in parts.
func (b *Bucket) Clean(ctx context.Context, prefix string, idle time.Duration) (err error) {
	uploads, err := b.listUploads(ctx, b.path+prefix)
	if err != nil {
		return b.explainError("list incomplete uploads", err)
	}
	if len(uploads) == 0 {
		// MinIO takes the prefix for a whole name, but lists all uploads without one. Other stores may refuse that request.
		uploads, _ = b.listUploads(ctx, "")
		uploads = slices.DeleteFunc(uploads, func(u minio.ObjectMultipartInfo) bool { return !strings.HasPrefix(u.Key, b.path+prefix) })
	}
	for _, u := range uploads {
		isActive, failed := b.hasGrownSince(ctx, u, time.Now().Add(-idle))
		if failed == nil && !isActive {
			failed = b.abort(ctx, u.Key, u.UploadID)
		}
		err = errors.Join(err, failed)
	}
	return err
}

// listUploads returns the incomplete uploads whose keys begin with prefix.
func (b *Bucket) listUploads(ctx context.Context, prefix string) (uploads []minio.ObjectMultipartInfo, _ error) {
	if err := b.retry(ctx, func() (err error) {
		uploads = nil
		for u := range b.client.ListIncompleteUploads(ctx, b.name, prefix, true) {
			uploads, err = append(uploads, u), cmp.Or(err, u.Err)
		}
		return err
	}); err != nil {
		return nil, err
	}
	return uploads, nil
}

// hasGrownSince reports whether an upload has begun or has received a part after the given time.
func (b *Bucket) hasGrownSince(ctx context.Context, u minio.ObjectMultipartInfo, since time.Time) (bool, error) {
	if u.Initiated.After(since) {
		return true, nil
	}
	for after := 0; ; {
		var page minio.ListObjectPartsResult
		if err := b.retry(ctx, func() (err error) {
			page, err = b.core().ListObjectParts(ctx, b.name, u.Key, u.UploadID, after, 0)
			return err //nolint:wrapcheck // explainError follows
		}); err != nil {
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

// explainError adds advice for the operator to an error of the object store. what describes the failed operation. The
// errors contain no credentials.
func (b *Bucket) explainError(what string, err error) error {
	if err == nil {
		return nil
	}
	answer, ok := errors.AsType[minio.ErrorResponse](err)
	isUnavailable := errors.Is(err, ErrUnavailable)
	if !ok && !isUnavailable {
		return err
	}
	var next string
	switch answer.Code {
	case minio.PreconditionFailed:
		return fmt.Errorf("%s: the backup was replaced during the download; run the command again", what)
	case minio.NoSuchBucket:
		next = "create the bucket, or use another one"
	case minio.NoSuchKey:
		return fmt.Errorf("%s: %w: no backup has this name; to use the newest backup in a folder, end the location with /", what, os.ErrNotExist)
	case minio.AccessDenied, "InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken":
		next = "use credentials with permission to read, write, list and delete there: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or a credentials file"
	case "RequestTimeTooSkewed":
		next = "correct the clock of this machine"
	default:
		if !isUnavailable {
			return fmt.Errorf("%s in %s: %w", what, b, err)
		}
		next = "check the store and the network to " + b.client.EndpointURL().Host
	}
	return fmt.Errorf("%s in %s: %w; %s", what, b, err, next)
}
