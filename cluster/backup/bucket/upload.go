package bucket

import (
	"bytes"
	"context"
	"crypto/md5" //nolint:gosec // the protocol's checksum
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

const (
	contentType = "application/octet-stream"
	// abortTimeout limits the removal of a failed upload. If the removal fails, [Bucket.Clean] repeats it later.
	abortTimeout = 10 * time.Second
)

// partSizes describes how a backup is cut into parts. The parts up to the number lastSmall have small bytes, and the
// further ones up to the number last have large bytes.
type partSizes struct{ small, lastSmall, large, last int }

// defaultPartSizes returns sizes with which 1 TiB fits into the 10,000 parts that S3 allows. The first 125 GiB have parts
// of equal size, because some stores accept no others.
func defaultPartSizes() partSizes {
	return partSizes{small: 32 << 20, lastSmall: 4000, large: 160 << 20, last: 10_000}
}

func (p partSizes) of(number int) int {
	if number <= p.lastSmall {
		return p.small
	}
	return p.large
}

// Create implements [backup.Store]. It uploads the backup while fill writes it, and keeps two parts in memory. A write
// blocks while a part is uploaded.
func (b *Bucket) Create(ctx context.Context, name string, fill func(io.Writer) (clusterapi.Snapshot, error)) (clusterapi.Snapshot, error) {
	u := &upload{bucket: b, key: b.path + name, number: 1, part: make([]byte, 0, b.partSizes.of(1))}
	info, head, err := backup.Stream(writerFunc(func(p []byte) (int, error) { return u.write(ctx, p) }), fill)
	if err == nil {
		err = b.explainError("upload the backup", u.finish(ctx, head))
	}
	if err != nil && u.id != "" {
		ctx, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), abortTimeout, ErrUnavailable)
		defer cancel()
		err = errors.Join(err, b.abort(ctx, u.key, u.id))
	}
	return info, err
}

type writerFunc func([]byte) (int, error)

// Write implements [io.Writer].
func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// upload sends one backup in parts. Part 1 is sent last, because it contains the header with the backup's checksum.
type upload struct {
	bucket *Bucket
	key    string
	id     string // empty until a part is sent

	first  []byte // part 1, once it is full
	part   []byte // the part that is being filled; its capacity is its final size
	number int    // number of that part
	sent   []minio.CompletePart
	err    error // first error of write
}

func (u *upload) write(ctx context.Context, p []byte) (written int, err error) {
	for written < len(p) && u.err == nil {
		if len(u.part) == cap(u.part) {
			u.err = u.bucket.explainError("upload the backup", u.beginNextPart(ctx))
			continue
		}
		n := min(len(p)-written, cap(u.part)-len(u.part))
		u.part = append(u.part, p[written:written+n]...)
		written += n
	}
	return written, u.err
}

func (u *upload) beginNextPart(ctx context.Context) error {
	sizes := u.bucket.partSizes
	switch u.number {
	case sizes.last:
		return fmt.Errorf("the backup needs more than %d parts, which is the limit of S3; save it to a directory", sizes.last)
	case 1:
		u.first, u.part = u.part, nil
	default:
		if err := u.send(ctx, u.number, u.part); err != nil {
			return err
		}
	}
	u.number++
	if u.part = u.part[:0]; cap(u.part) != sizes.of(u.number) {
		u.part = make([]byte, 0, sizes.of(u.number))
	}
	return nil
}

// send uploads a part. Its first call begins the multipart upload.
//
//nolint:wrapcheck // the callers use explainError
func (u *upload) send(ctx context.Context, number int, data []byte) error {
	b, options := u.bucket, minio.PutObjectPartOptions{Md5Base64: contentMD5(data)}
	return b.retry(ctx, func() (err error) {
		if u.id == "" { // a lost answer leaves an upload without parts, which Clean removes
			if u.id, err = b.core().NewMultipartUpload(ctx, b.name, u.key, minio.PutObjectOptions{ContentType: contentType}); err != nil {
				return err
			}
		}
		part, err := b.core().PutObjectPart(ctx, b.name, u.key, u.id, number, bytes.NewReader(data), int64(len(data)), options)
		if err == nil {
			u.sent = append(u.sent, minio.CompletePart{PartNumber: number, ETag: part.ETag})
		}
		return err
	})
}

// finish sends the remaining data with the header, and makes the object visible.
//
//nolint:wrapcheck // the caller uses explainError
func (u *upload) finish(ctx context.Context, head []byte) error {
	b := u.bucket
	if u.number == 1 {
		copy(u.part, head)
		return b.retry(ctx, func() error {
			_, err := b.core().PutObject(ctx, b.name, u.key, bytes.NewReader(u.part), int64(len(u.part)), contentMD5(u.part), "", minio.PutObjectOptions{ContentType: contentType})
			return err
		})
	}
	copy(u.first, head)
	if err := u.send(ctx, u.number, u.part); err != nil {
		return err
	}
	if err := u.send(ctx, 1, u.first); err != nil {
		return err
	}
	last := len(u.sent) - 1
	inOrder := slices.Concat(u.sent[last:], u.sent[:last])
	err := b.retry(ctx, func() error {
		_, err := b.core().CompleteMultipartUpload(ctx, b.name, u.key, u.id, inOrder, minio.PutObjectOptions{})
		return err
	})
	// After a completion whose answer was lost, the store no longer knows the upload. It answers the same if the upload
	// was removed, and an older backup can have the name. Only the header, with its checksum, tells these cases apart.
	if minio.ToErrorResponse(err).Code == minio.NoSuchUpload && u.isStored(ctx, head) {
		return nil
	}
	return err
}

// isStored reports whether the object begins with head. It is false if the object can't be read.
func (u *upload) isStored(ctx context.Context, head []byte) bool {
	d := &download{ctx: ctx, bucket: u.bucket, key: u.key, progress: func(_, _ int64) {}}
	defer d.closeBody()
	stored := make([]byte, len(head))
	_, err := io.ReadFull(d, stored)
	return err == nil && bytes.Equal(stored, head)
}

func contentMD5(data []byte) string {
	sum := md5.Sum(data) //nolint:gosec // the protocol's checksum
	return base64.StdEncoding.EncodeToString(sum[:])
}

// abort removes an incomplete upload, unless it is gone already.
func (b *Bucket) abort(ctx context.Context, key, id string) error {
	err := b.retry(ctx, func() error { return b.core().AbortMultipartUpload(ctx, b.name, key, id) })
	if minio.ToErrorResponse(err).Code == minio.NoSuchUpload {
		return nil
	}
	return b.explainError("remove an incomplete upload", err)
}

func (b *Bucket) core() minio.Core { return minio.Core{Client: b.client} }
