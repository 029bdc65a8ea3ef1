// Package boltfile opens databases of bbolt, and finds damage in their files before bbolt reads
// them. bbolt trusts its pages. If one is damaged, it panics in a goroutine of its own or reads
// outside of the file, so that the program can't report the problem.
package boltfile

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"io"
	"os"
	"runtime/debug"
)

// Layout of a file, in the byte order of the processors that Limpet supports.
const (
	pageHeaderSize   = 16 // id, flags, number of elements, number of overflow pages
	metaSize         = 64 // the last 8 bytes are a checksum of the rest
	elementSize      = 16
	bucketHeaderSize = 16 // root page, sequence

	magic      = 0xED0CDAED
	version    = 2
	branchPage = 0x01
	leafPage   = 0x02
	metaPage   = 0x04
	bucketFlag = 0x01

	minPageSize, maxPageSize = 1 << 9, 1 << 16
)

// Error describes the damage of a page.
type Error struct {
	Page uint64
	What string
}

// Error implements error.
func (e *Error) Error() string { return fmt.Sprintf("page %d %s", e.Page, e.What) }

// Guard calls do, and returns an [*Error] if do panics or reads an invalid address. Use it for
// calls of bbolt that read a file which may be damaged.
func Guard(do func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = &Error{What: fmt.Sprintf("or another page cannot be read: %v", p)}
		}
	}()
	return do()
}

// Check reads all used pages of the file at path. It returns an [*Error] if the file is damaged,
// and another error if it can't be read. A file that does not exist, or whose creation failed, is
// not damaged: [Open] creates it.
func Check(path string) error {
	exists, err := databaseExists(path)
	if !exists || err != nil {
		return err
	}
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	c := &checker{file: f, fileSize: uint64(info.Size()), seenPages: map[uint64]bool{0: true, 1: true}}
	root, err := c.checkMetaPages()
	if err != nil {
		return err
	}
	return c.checkTree(root, nil, nil)
}

// checker checks the pages of a bbolt file.
type checker struct {
	file            io.ReaderAt
	fileSize        uint64
	pageSize        uint64 // size of a page in bytes
	firstUnusedPage uint64 // first page that was never used
	seenPages       map[uint64]bool
}

// read returns the n bytes of the file that begin at the position at.
func (c *checker) read(at, n uint64) ([]byte, error) {
	b := make([]byte, n)
	_, err := c.file.ReadAt(b, int64(at))
	return b, err
}

// checkMetaPages checks the two meta pages at the beginning of the file, and returns the root page that the newer one
// contains. Each commit overwrites the older one. If one of them is damaged, bbolt would use the other one without an
// error, and the last commit could be lost.
func (c *checker) checkMetaPages() (root uint64, err error) {
	newest := uint64(0)
	first, err := c.read(0, min(c.fileSize, pageHeaderSize+metaSize))
	if err != nil {
		return 0, err
	}
	if len(first) < pageHeaderSize+metaSize || binary.LittleEndian.Uint32(first[pageHeaderSize:]) != magic {
		return 0, &Error{0, "is not the first page of a log"}
	}
	c.pageSize = uint64(binary.LittleEndian.Uint32(first[pageHeaderSize+8:]))
	if c.pageSize < minPageSize || c.pageSize > maxPageSize || c.fileSize < 4*c.pageSize {
		return 0, &Error{0, "has an impossible page size"}
	}
	for i := range uint64(2) {
		b, err := c.read(i*c.pageSize, pageHeaderSize+metaSize)
		if err != nil {
			return 0, err
		}
		m := b[pageHeaderSize:]
		sum := fnv.New64a()
		_, _ = sum.Write(m[:metaSize-8])
		if binary.LittleEndian.Uint16(b[8:]) != metaPage || binary.LittleEndian.Uint32(m) != magic || binary.LittleEndian.Uint32(m[4:]) != version ||
			binary.LittleEndian.Uint64(m[metaSize-8:]) != sum.Sum64() {
			return 0, &Error{i, "has a wrong checksum"}
		}
		if tx := binary.LittleEndian.Uint64(m[48:]); i == 0 || tx > newest {
			newest, root, c.firstUnusedPage = tx, binary.LittleEndian.Uint64(m[16:]), binary.LittleEndian.Uint64(m[40:])
		}
	}
	if c.firstUnusedPage > c.fileSize/c.pageSize {
		return 0, &Error{c.firstUnusedPage - 1, "is after the end of the file, which is incomplete"}
	}
	return root, nil
}

// checkTree checks a page and all pages below it. The keys must be at least from, and less than to.
// Nil means no limit.
func (c *checker) checkTree(id uint64, from, to []byte) error {
	if id < 2 || id >= c.firstUnusedPage {
		return &Error{id, "is not a page of a log"}
	}
	head, err := c.read(id*c.pageSize, pageHeaderSize)
	if err != nil {
		return err
	}
	over := uint64(binary.LittleEndian.Uint32(head[12:]))
	if got := binary.LittleEndian.Uint64(head); got != id || id+over >= c.firstUnusedPage {
		return &Error{id, fmt.Sprintf("has the header of page %d with %d more pages", got, over)}
	}
	for i := id; i <= id+over; i++ {
		if c.seenPages[i] {
			return &Error{i, "is referenced twice"}
		}
		c.seenPages[i] = true
	}
	b, err := c.read(id*c.pageSize, (over+1)*c.pageSize)
	if err != nil {
		return err
	}
	return c.checkElements(id, b, from, to)
}

// checkElements checks the positions, sizes and keys of the elements of a page, and then the pages and buckets below
// them.
func (c *checker) checkElements(id uint64, b, from, to []byte) error {
	kind, count := binary.LittleEndian.Uint16(b[8:]), int(binary.LittleEndian.Uint16(b[10:]))
	if isBranch := kind == branchPage && count > 0; kind != leafPage && !isBranch {
		return &Error{id, "is not a page of a tree"}
	}
	if pageHeaderSize+count*elementSize > len(b) {
		return &Error{id, "has more elements than fit into it"}
	}
	keys := make([][]byte, count+1)
	keys[count] = to
	values := make([][]byte, count)
	next := uint64(pageHeaderSize + count*elementSize)
	for i := range count {
		at := pageHeaderSize + i*elementSize
		e, value := b[at:], uint64(0)
		pos, size := uint64(binary.LittleEndian.Uint32(e)), uint64(binary.LittleEndian.Uint32(e[4:]))
		if kind == leafPage {
			pos, size, value = size, uint64(binary.LittleEndian.Uint32(e[8:])), uint64(binary.LittleEndian.Uint32(e[12:]))
		}
		// The keys and values follow the elements without a gap. So a wrong number of elements is
		// noticed too.
		if size == 0 || uint64(at)+pos != next || next+size+value > uint64(len(b)) {
			return &Error{id, fmt.Sprintf("has element %d at a wrong position", i)}
		}
		next += size + value
		keys[i], values[i] = e[pos:pos+size], e[pos+size:pos+size+value]
	}
	for i, key := range keys[:count] {
		isBelowPage := i == 0 && bytes.Compare(key, from) < 0
		isAbovePage := to != nil && bytes.Compare(key, to) >= 0
		isUnsorted := i > 0 && bytes.Compare(keys[i-1], key) >= 0
		if isBelowPage || isAbovePage || isUnsorted {
			return &Error{id, fmt.Sprintf("has key %d out of order", i)}
		}
	}
	for i := range count {
		e := b[pageHeaderSize+i*elementSize:]
		var err error
		switch flags := binary.LittleEndian.Uint32(e); {
		case kind == branchPage:
			err = c.checkTree(binary.LittleEndian.Uint64(e[8:]), keys[i], keys[i+1])
		case flags == bucketFlag:
			err = c.checkBucket(id, values[i])
		case flags != 0:
			err = &Error{id, fmt.Sprintf("has element %d of an unknown type", i)}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkBucket checks a nested bucket. A large bucket has its own pages, and a small one is stored
// inside of the value.
func (c *checker) checkBucket(id uint64, value []byte) error {
	if len(value) < bucketHeaderSize {
		return &Error{id, "has a bucket without a header"}
	}
	if root := binary.LittleEndian.Uint64(value); root != 0 {
		return c.checkTree(root, nil, nil)
	}
	inline := value[bucketHeaderSize:]
	if len(inline) < pageHeaderSize || binary.LittleEndian.Uint16(inline[8:]) != leafPage {
		return &Error{id, "has a bucket without a page"}
	}
	return c.checkElements(id, inline, nil, nil)
}
