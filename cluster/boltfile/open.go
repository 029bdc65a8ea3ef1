package boltfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"os"

	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"

	"github.com/limpet-dev/limpet/internal/host/files"
)

// temporarySuffix is the end of the name of a database that is being created. It can always be the same, because only
// one process creates databases in a directory.
const temporarySuffix = ".new"

// Open opens the database at path, or creates it. A new database gets its final name when it is on
// the disk. So a full disk or a power failure leaves no incomplete database.
//
// If another process has the file open, Open waits up to options.Timeout. Then it returns an error
// that wraps the ErrTimeout of bbolt.
func Open(path string, options *bbolt.Options) (db *bbolt.DB, err error) {
	err = OpenWith(path, options, func() (err error) {
		db, err = bbolt.Open(path, ownerOnlyMode, options)
		return err
	})
	return db, err
}

// OpenWith is like [Open], but calls open when the database exists. It is for libraries that open the file themselves.
func OpenWith(path string, options *bbolt.Options, open func() error) error {
	if err := createDatabase(path, options); err != nil {
		return fmt.Errorf("create %q: %w", path, files.RestoreErrno(err))
	}
	err := Guard(open)
	if errors.Is(err, bbolterrors.ErrTimeout) {
		return fmt.Errorf("another process has the file open; stop that process: %w", err)
	}
	return files.RestoreErrno(err)
}

// ownerOnlyMode is the file mode of a new database. Only the owner can access it.
const ownerOnlyMode = 0o600

// createDatabase creates an empty database at path, unless one exists.
func createDatabase(path string, options *bbolt.Options) error {
	exists, err := databaseExists(path)
	if exists || err != nil {
		return err
	}
	temporary := path + temporarySuffix
	if err := os.Remove(temporary); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	db, err := bbolt.Open(temporary, ownerOnlyMode, options)
	if err == nil {
		err = db.Close()
	}
	if err == nil {
		err = files.Move(temporary, path)
	}
	if err != nil {
		_ = os.Remove(temporary) // the file may not exist
	}
	return err
}

// databaseExists reports whether there is a database at path. It returns false for a file whose creation
// failed: earlier releases created files with their final names. Such a file contains no commit, so
// it can be replaced.
func databaseExists(path string) (bool, error) {
	const pages = 4 // number of pages in a new file
	info, err := os.Stat(path)
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	if err != nil || info.Size() > pages*maxPageSize {
		return true, err
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return true, err
	}
	if page := os.Getpagesize(); len(b)%page == 0 && len(b) <= pages*page && len(bytes.Trim(b, "\x00")) == 0 {
		return false, nil // includes an empty file
	}
	if len(b) < pageHeaderSize+metaSize {
		return true, nil
	}
	meta := b[pageHeaderSize:][:metaSize]
	sum := fnv.New64a()
	_, _ = sum.Write(meta[:metaSize-8])
	whole := binary.LittleEndian.Uint32(meta) == magic && binary.LittleEndian.Uint64(meta[metaSize-8:]) == sum.Sum64()
	// The first page of a database contains the transaction number 0 until the first commit.
	unused := binary.LittleEndian.Uint64(meta[48:]) == 0
	return !whole || !unused || uint64(len(b)) > pages*uint64(binary.LittleEndian.Uint32(meta[8:])), nil
}

// Explain returns the cause of err, an error of the database at path. bbolt maps the file into memory, so a disk error
// looks like damage. Explain reads the file again, and returns the error of the disk if there is one. If bbolt has
// converted an errno to text, errors.Is finds the errno in the result.
func Explain(path string, err error) error {
	if !Damaged(err) {
		return files.RestoreErrno(err)
	}
	f, readErr := os.Open(path)
	if readErr == nil {
		_, readErr = io.Copy(io.Discard, f)
		_ = f.Close()
	}
	if readErr != nil {
		return fmt.Errorf("read the file: %w", readErr)
	}
	return err
}

// Damaged reports whether err means that the content of a database is damaged. Other errors, such
// as a lock or a disk error, say nothing about the content.
func Damaged(err error) bool {
	if _, ok := errors.AsType[*Error](err); ok {
		return true
	}
	for _, damageErr := range []error{bbolterrors.ErrInvalid, bbolterrors.ErrChecksum, bbolterrors.ErrVersionMismatch, bbolterrors.ErrInvalidMapping} {
		if errors.Is(err, damageErr) {
			return true
		}
	}
	return false
}
