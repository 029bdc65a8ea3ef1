package port

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/limpet-dev/limpet/internal/net/tunnel"
	"github.com/limpet-dev/limpet/transport/metrics"
)

// The node copies the bytes of a WebSocket without decoding its messages. It only follows the lengths of the frames, so that
// it can send a close frame between two of them. That frame tells a client to connect again, and not to show an error.

// goingAway is a close frame with the status 1001.
const goingAway = "\x88\x02\x03\xe9"

// runWebSocket sends the server's answer 101 with the headers h, and copies bytes until one side ends.
func (x *exchange) runWebSocket(h http.Header) error {
	caller, buffered, err := http.NewResponseController(x.w).Hijack()
	if err != nil {
		return serverError("this connection can't become a WebSocket: " + err.Error())
	}
	x.phase.Store(isWebSocket)
	defer func() { _ = caller.Close() }()
	x.g.metrics.CountRequest(metrics.PortAnswered)
	defer context.AfterFunc(x.ctx, func() { _ = caller.SetWriteDeadline(time.Now().Add(cutWriteTimeout)) })()

	// Both sides may have sent frames right behind their headers.
	early, _ := buffered.Peek(buffered.Reader.Buffered())
	fromCaller := io.MultiReader(bytes.NewReader(bytes.Clone(early)), caller)
	early, _ = x.conn.reader.Peek(x.conn.reader.Buffered())
	fromServer := io.MultiReader(bytes.NewReader(bytes.Clone(early)), x)
	x.conn.reader, x.conn.writer = nil, nil // an idle WebSocket holds no buffer
	if x.sendUpgrade(caller, h) != nil {
		return nil // the caller has left
	}

	uploaded := make(chan struct{})
	go func() {
		defer close(uploaded)
		_, _ = tunnel.Copy(&frameWriter{x: x, to: x}, fromCaller)
		x.awaitTurnToEnd()
		_ = x.conn.stream.Close()
		_ = caller.SetWriteDeadline(time.Now().Add(cutWriteTimeout))
	}()
	frames := &frameWriter{x: x, to: caller}
	_, err = tunnel.Copy(frames, fromServer)
	if x.awaitTurnToEnd(); isCut(err) {
		x.cut(err)
	}
	if x.ctx.Err() != nil && frames.isBetweenFrames() {
		_ = caller.SetDeadline(time.Now().Add(cutWriteTimeout))
		if _, err := io.WriteString(caller, goingAway); err == nil {
			<-uploaded // if the client's reply met a closed socket, the reset could overtake the frame
		}
	}
	_ = caller.Close()
	_ = x.conn.stream.Close()
	<-uploaded
	return nil
}

func (x *exchange) sendUpgrade(caller net.Conn, h http.Header) error {
	for name, values := range x.w.Header() {
		h[name] = append(h[name], values...)
	}
	h.Set("Connection", "Upgrade")
	out := bytes.NewBufferString("HTTP/1.1 101 Switching Protocols\r\n")
	_ = h.Write(out)
	out.WriteString("\r\n")
	_, err := out.WriteTo(caller)
	return err
}

// frameWriter follows the frames of a WebSocket that are written to it (RFC 6455, section 5.2).
type frameWriter struct {
	x  *exchange
	to io.Writer
	// header has the first headerBytes bytes of an incomplete header.
	header      [14]byte
	headerBytes int
	payloadLeft uint64
}

// Write implements [io.Writer]. A close frame begins the end of the WebSocket, so it waits for that end's turn.
func (f *frameWriter) Write(b []byte) (int, error) {
	if len(b) > 0 && b[0] == goingAway[0] && f.isBetweenFrames() {
		f.x.awaitTurnToEnd()
	}
	n, err := f.to.Write(b)
	for rest := b[:n]; len(rest) > 0; {
		if f.payloadLeft > 0 {
			skipped := min(f.payloadLeft, uint64(len(rest)))
			f.payloadLeft -= skipped
			rest = rest[skipped:]
		} else {
			f.addHeaderByte(rest[0])
			rest = rest[1:]
		}
	}
	return n, err
}

func (f *frameWriter) addHeaderByte(c byte) {
	const (
		maskBit, maskSize  = 0x80, 4
		length16, length64 = 126, 127
	)
	f.header[f.headerBytes] = c
	if f.headerBytes++; f.headerBytes < 2 {
		return
	}
	length, lengthBytes := uint64(f.header[1]&^maskBit), 0
	switch length {
	case length16:
		length, lengthBytes = 0, 2
	case length64:
		length, lengthBytes = 0, 8
	}
	size := 2 + lengthBytes
	if f.header[1]&maskBit != 0 {
		size += maskSize
	}
	if f.headerBytes < size {
		return
	}
	for _, digit := range f.header[2 : 2+lengthBytes] {
		length = length<<8 | uint64(digit)
	}
	f.headerBytes, f.payloadLeft = 0, length
}

func (f *frameWriter) isBetweenFrames() bool { return f.headerBytes == 0 && f.payloadLeft == 0 }
