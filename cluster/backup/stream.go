package backup

import (
	"crypto/sha256"
	"fmt"
	"io"

	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// Stream writes a backup to w, with zeros in place of the header, which is known only at the end. The caller must
// replace the first bytes by head. fill is used and checked as in [Create], and its error is returned unchanged.
func Stream(w io.Writer, fill func(io.Writer) (clusterapi.Snapshot, error)) (info clusterapi.Snapshot, head []byte, err error) {
	if _, err := w.Write(make([]byte, headerSize)); err != nil {
		return info, nil, err
	}
	out := &hashingWriter{writer: w, hash: sha256.New()}
	if info, err = fill(out); err != nil {
		return info, nil, err
	}
	if size, sum := out.sizeAndChecksum(); size != info.Bytes || sum != info.Sum {
		return info, nil, fmt.Errorf("received %d bytes with the checksum %x instead of %d bytes with %x: try again", size, sum, info.Bytes, info.Sum)
	}
	head, err = encodeHeader(info)
	return info, head, err
}
