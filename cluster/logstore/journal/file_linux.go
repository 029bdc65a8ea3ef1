package journal

import (
	"errors"
	"os"
	"syscall"
	"unsafe"
)

// diskFile is a file of the journal on a disk. If the file system allows it, each write bypasses the page cache and
// returns when the data is on the disk. That needs one system call instead of two, and about half the processor time.
// Syncs don't write metadata. That is sufficient, because the file never grows.
type diskFile struct {
	*os.File
	direct *os.File // the same file, opened for direct and synced writes; nil if the file system doesn't support them
	buffer []byte   // aligned to a page, as direct writes require
}

func newDiskFile(f *os.File) *diskFile {
	direct, _ := os.OpenFile(f.Name(), os.O_WRONLY|syscall.O_DIRECT|syscall.O_DSYNC, 0) // after an error, f is used
	return &diskFile{File: f, direct: direct}
}

// WriteAt implements File.
func (f *diskFile) WriteAt(pages []byte, offset int64) (int, error) {
	if f.direct == nil {
		return f.File.WriteAt(pages, offset)
	}
	if len(f.buffer) < len(pages) {
		f.buffer = alignedBuffer(max(len(pages), 2*len(f.buffer)))
	}
	n, err := f.direct.WriteAt(f.buffer[:copy(f.buffer, pages)], offset)
	if !errors.Is(err, syscall.EINVAL) {
		return n, err
	}
	// The file system refuses this direct write, for example because its blocks are larger than a page.
	_ = f.direct.Close()
	f.direct, f.buffer = nil, nil
	return f.File.WriteAt(pages, offset)
}

// alignedBuffer returns size bytes whose address is a multiple of pageSize.
func alignedBuffer(size int) []byte {
	b := make([]byte, size+pageSize)
	skip := -uintptr(unsafe.Pointer(&b[0])) % pageSize //nolint:gosec // only the address is used
	return b[skip:][:size]
}

// Sync implements File.
func (f *diskFile) Sync() error {
	if f.direct != nil {
		return nil // each write was synced
	}
	for {
		if err := syscall.Fdatasync(int(f.Fd())); err != syscall.EINTR {
			return os.NewSyscallError("fdatasync", err)
		}
	}
}

// Close implements File.
func (f *diskFile) Close() error {
	if f.direct != nil {
		_ = f.direct.Close() // it has no unwritten data
	}
	return f.File.Close()
}
