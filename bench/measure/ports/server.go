package ports

// This file is the server behind all routes.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"time"

	"golang.org/x/net/websocket"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
)

const (
	// ServerCommand is the first argument with which the program must call [RunServer].
	ServerCommand = "port-server"

	smallPath = "/small"
	bulkPath  = "/bulk"
	echoPath  = "/echo"

	// smallBytes is the size of a small answer, and of a WebSocket's message.
	smallBytes = 100
	bulkBytes  = 64 << 20
	// chunkBytes is the size in which the server and the callers read and write bulk.
	chunkBytes = 256 << 10
)

// RunServer serves at the port in the variable PORT, until ctx ends.
func RunServer(ctx context.Context) error {
	server := &http.Server{Addr: "127.0.0.1:" + os.Getenv("PORT"), Handler: newHandler(), ReadHeaderTimeout: time.Minute}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	return server.ListenAndServe()
}

func newHandler() http.Handler {
	zeros := make([]byte, chunkBytes)
	answer := func(w http.ResponseWriter, size int) {
		w.Header().Set("Content-Type", "application/octet-stream")
		w.Header().Set("Content-Length", strconv.Itoa(size))
		_ = writeChunks(w, zeros, size) // the caller notices a short answer
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+smallPath, func(w http.ResponseWriter, _ *http.Request) { answer(w, smallBytes) })
	mux.HandleFunc("GET "+bulkPath, func(w http.ResponseWriter, _ *http.Request) { answer(w, bulkBytes) })
	mux.HandleFunc("PUT "+bulkPath, func(w http.ResponseWriter, r *http.Request) {
		if err := readExactly(r.Body, make([]byte, chunkBytes), bulkBytes); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		answer(w, smallBytes)
	})
	mux.Handle("GET "+echoPath, websocket.Server{Handler: func(socket *websocket.Conn) { _, _ = io.Copy(socket, socket) }})
	return mux
}

// writeChunks writes size bytes, by repeating chunk.
func writeChunks(to io.Writer, chunk []byte, size int) error {
	for ; size > 0; size -= len(chunk) {
		if _, err := to.Write(chunk[:min(size, len(chunk))]); err != nil {
			return err
		}
	}
	return nil
}

// readExactly reads a body into buffer, piece by piece, and returns an error unless the body has the given size.
func readExactly(body io.Reader, buffer []byte, size int) error {
	for total := 0; ; {
		n, err := body.Read(buffer)
		total += n
		switch {
		case errors.Is(err, io.EOF) && total == size:
			return nil
		case errors.Is(err, io.EOF):
			return fmt.Errorf("%w: the body has %d bytes instead of %d", testbed.ErrWrongAnswer, total, size)
		case err != nil:
			return err
		}
	}
}
