package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/internal/files"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/internal/storedjson"
	"github.com/limpet-dev/limpet/internal/textfile"
	"github.com/limpet-dev/limpet/transport/class"
)

const (
	// maxImportLineBytes leaves room for white space and escapes in the largest key.
	maxImportLineBytes = 16 * limpetv1.MaxStoredKeyBytes
	// importBatchBytes is the size of a call, unless a single key is larger. Each write to a node's log file writes
	// the last few entries again, so larger calls make an import slower.
	importBatchBytes = 256 << 10
)

func newExportKeys(c *client) *cobra.Command {
	return &cobra.Command{
		Use: "export CLASS[/PREFIX]", Short: "Print the state and the timers of stored keys as JSON lines", Args: cobra.ExactArgs(1),
		Long: `Print the state and the timers of the keys of a stored class, one JSON object on each line, for "limpet key import".

Each line is the data of a key after one of its commits, but the keys are read one page after the other, and calls continue
meanwhile. The output isn't encrypted, and lacks the steps of failing timers.
If the export is interrupted, its last line is incomplete, so no import accepts it.`,
		Example: "  limpet key export chat > chat.jsonl\n  limpet key export chat/user-",
		RunE:    func(cmd *cobra.Command, args []string) error { return c.exportKeys(cmd.Context(), args[0]) },
	}
}

func (c *client) exportKeys(ctx context.Context, selection string) error {
	req := newStatesRequest(selection)
	req.WithValues = true
	if _, _, isTerminal := output.TerminalSize(c.io.out); !isTerminal { // otherwise, progress would land in the middle of a key
		f, _ := c.io.out.(*os.File)
		info, err := f.Stat()
		c.enableProgress(err != nil || !info.Mode().IsRegular())
	}
	var written int64
	// The end of each line is written only with the next line. So the output is invalid JSON until it is complete, even if
	// the process is killed.
	var lineEnd string
	var count, timersWithSteps int
	var example string
	var writeErr error
	err := c.visitStoredKeys(ctx, req, func(k *limpetv1.StoredKeyInfo) bool {
		var line []byte
		if line, writeErr = storedjson.FormatLine(k); writeErr != nil {
			return false
		}
		text := string(line[:len(line)-1])
		if input.Line(text) != text { // much faster than the function below
			text = output.EscapeControls(text)
		}
		_, writeErr = io.WriteString(c.io.out, lineEnd+text)
		lineEnd, count = "}\n", count+1
		written += int64(len(text) + len(lineEnd))
		c.progress.Set(fmt.Sprintf("exported %d key(s) so far", count), written, 0)
		for _, t := range k.GetTimers() {
			if t.GetSteps() > 0 {
				timersWithSteps, example = timersWithSteps+1, fmt.Sprintf("%q of the key %q", t.GetName(), k.GetKey())
			}
		}
		return writeErr == nil
	})
	if err = cmp.Or(err, writeErr); err == nil {
		_, err = io.WriteString(c.io.out, lineEnd)
	}
	switch {
	case err != nil && count > 0:
		return fmt.Errorf("the export is incomplete; discard its output, and repeat the command: %w", err)
	case err != nil:
		return err
	case count == 0:
		return c.printNote("%s", noStoredKeysText(selection))
	case timersWithSteps > 0:
		c.warn(fmt.Sprintf("%d timer(s), such as %s, have stored steps, which the export doesn't contain; after an import, these steps run again, "+
			"also those that run at most once", timersWithSteps, example))
	}
	return c.printNote("exported %d key(s)", count)
}

// keyImport is one execution of `limpet key import`.
type keyImport struct {
	*client

	file      *os.File
	replace   bool
	firstLine int
	step      string // what the command is doing, for the progress
}

func newImportKeys(c *client) *cobra.Command {
	k := &keyImport{client: c}
	cmd := &cobra.Command{
		Use: "import [FILE]", Short: "Store the state and the timers of keys from JSON lines", Args: cobra.MaximumNArgs(1),
		Long: `Store the state and the timers of keys from a file with one JSON object on each line. Without FILE, or with -, the command
reads standard input. "limpet key export" prints such lines, and this one is enough:

  ` + storedjson.ExampleLine + `

A line can also have "expires", a time such as 2030-01-31T12:00:00Z, and "timers", a list of objects with "name", "method",
"due" and optionally "argument". Timers that are due start their calls at once. Without "expires", a key stays until a call
applies the option keep of its class.

The command checks the whole file first, and imports nothing if a line is wrong. It can't check that a state fits its class.
Then it sends the keys in batches. If the cluster refuses a batch, the error says which lines were imported, and how to continue.`,
		Example: "  limpet key import chat.jsonl\n  limpet key export chat --context old | limpet key import --context new --replace",
		RunE: func(cmd *cobra.Command, args []string) error {
			if k.firstLine < 1 {
				return &exitError{code: exitUsage, err: fmt.Errorf("--from-line is %d: must be 1 or more", k.firstLine)}
			}
			if err := c.checkOutput(); err != nil {
				return err
			}
			closeFile, err := k.open(cmd.Context(), append(args, "-")[0])
			if err != nil {
				return err
			}
			defer closeFile()
			c.enableProgress(false)
			if err := k.check(cmd.Context()); err != nil {
				return err
			}
			return k.send(cmd.Context())
		},
	}
	cmd.Flags().BoolVar(&k.replace, "replace", false, "overwrite the state and the timers of keys that have stored data")
	cmd.Flags().IntVar(&k.firstLine, "from-line", 1, "skip the lines before this one, to continue an import")
	return cmd
}

// open sets k.file. The input is read twice, so it copies a pipe to a temporary file.
func (k *keyImport) open(ctx context.Context, name string) (closeFile func(), err error) {
	from := k.io.in
	if _, isTerminal := k.stdinTerminal(); name == "-" && isTerminal {
		return nil, &exitError{code: exitUsage, err: errors.New("FILE is missing; name a file, or pipe the lines into the command")}
	}
	if name != "-" {
		f, err := os.Open(name)
		if err != nil {
			return nil, &exitError{code: exitUsage, err: fmt.Errorf("FILE is %q: %w", name, errors.Unwrap(err))}
		}
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
			k.file = f
			return func() { _ = f.Close() }, nil
		}
		defer func() { _ = f.Close() }()
		from = f
	}
	if k.file, err = createUnnamedFile(); err != nil {
		return nil, err
	}
	closeFile = func() { closeUnnamedFile(k.file) }
	k.enableProgress(true)
	from = &progressReader{reader: from, onRead: func(bytes int64) {
		if ctx.Err() == nil { // after Ctrl-C, the goroutine below outlives the command
			k.progress.Set("reading the input", bytes, 0)
		}
	}}
	if dir := files.TempDir(); dir != os.TempDir() { // it may be the disk of a running node
		from = logstore.ReadWhileRoom(from, dir)
	}
	copied := make(chan error, 1)
	go func() {
		_, err := io.Copy(k.file, from)
		copied <- err
	}()
	select {
	case err = <-copied:
	case <-ctx.Done():
		err = errInterrupted
	}
	if err != nil {
		closeFile()
		return nil, fmt.Errorf("nothing was imported: copy the input to a temporary file: %w", err)
	}
	return closeFile, nil
}

// progressReader calls onRead after each read, with the number of bytes so far.
type progressReader struct {
	reader io.Reader
	onRead func(bytes int64)
	bytes  int64
}

// Read implements [io.Reader].
func (r *progressReader) Read(p []byte) (int, error) {
	n, err := r.reader.Read(p)
	r.bytes += int64(n)
	r.onRead(r.bytes)
	return n, err
}

// read calls visit for each key of the file from --from-line on. It shows the progress with the text in k.step.
func (k *keyImport) read(ctx context.Context, visit func(line int, key *limpetv1.ImportedKey) error) error {
	defer k.progress.Clear()
	info, err := k.file.Stat()
	if err != nil {
		return fmt.Errorf("read the file: %w", err)
	}
	from := &progressReader{reader: io.NewSectionReader(k.file, 0, math.MaxInt64), onRead: func(bytes int64) { k.progress.Set(k.step, bytes, info.Size()) }}
	return textfile.ReadLines(from, maxImportLineBytes, func(line int, text []byte) error {
		if ctx.Err() != nil {
			return errInterrupted
		}
		if line < k.firstLine {
			return nil
		}
		key, err := storedjson.ParseLine(text)
		if err != nil {
			return lineError(line, err)
		}
		return visit(line, key)
	})
}

func lineError(line int, err error) error {
	return fmt.Errorf("line %d: %s", line, input.Line(err.Error()))
}

// check returns the first error in the file.
func (k *keyImport) check(ctx context.Context) error {
	k.step = "checking the file"
	var repeats repeatFinder
	defer repeats.close()
	keys, expired := 0, 0
	var fileErr error // of the temporary file, for which the input is not to blame
	err := k.read(ctx, func(line int, key *limpetv1.ImportedKey) error {
		if err := class.CheckImportedKey(key); err != nil {
			return lineError(line, err)
		}
		keys++
		if at := key.GetExpiresUnixMs(); at != 0 && at <= time.Now().UnixMilli() && len(key.GetCommit().GetTimers()) == 0 {
			expired++
		}
		fileErr = repeats.add(key.GetSpace()+"/"+key.GetKey(), line)
		return fileErr
	})
	var line, earlier int
	if fileErr == nil && ctx.Err() == nil {
		line, earlier, fileErr = repeats.first()
	}
	if line > 0 { // reading has stopped at any other error, so this one comes first
		err = k.repeatError(ctx, line, earlier)
	}
	switch {
	case fileErr != nil, errors.Is(err, errInterrupted):
		return fmt.Errorf("nothing was imported: %w", cmp.Or(fileErr, err))
	case err != nil:
		return &exitError{code: exitUsage, err: fmt.Errorf("nothing was imported: %w", err)}
	case keys == 0: // an export that fails at its start leaves an empty file
		return &exitError{code: exitUsage, err: fmt.Errorf("nothing was imported: the input has no keys from line %d on", k.firstLine)}
	case expired > 0:
		k.warn(fmt.Sprintf(`%d key(s) have expired, so the cluster deletes them at once; to keep them, remove "expires"`, expired))
	}
	return nil
}

// repeatError returns the error for a line that repeats the key of an earlier line. It reads the key's name from the file.
func (k *keyImport) repeatError(ctx context.Context, line, earlier int) error {
	k.firstLine = earlier
	return k.read(ctx, func(_ int, key *limpetv1.ImportedKey) error {
		return lineError(line, input.Invalid("key", key.GetSpace()+"/"+key.GetKey(), fmt.Sprint("occurs in line ", earlier, " too"), ""))
	})
}

// importProgress describes the batches that the cluster has stored, and the next one.
type importProgress struct {
	imported int
	batch    []*limpetv1.ImportedKey
	bytes    int
	// firstLine is the first line that isn't imported, and lastLine the last line of the batch.
	firstLine, lastLine int
}

// send imports the keys of the checked file.
func (k *keyImport) send(ctx context.Context) error {
	k.step = "importing"
	p, operation := importProgress{firstLine: k.firstLine}, uuid.NewString()
	err := k.do(ctx, 0, func(ctx context.Context, a limpetv1.AdminClient) error {
		k.firstLine, p.batch, p.bytes = p.firstLine, nil, 0 // the client can call this function again, for the local node
		sendBatch := func() error {
			// After Ctrl-C, the call still ends, so that the user learns which keys were imported.
			req := &limpetv1.ImportStoredKeysRequest{Keys: p.batch, Replace: k.replace, Operation: operation}
			if _, err := withinTimeout(context.WithoutCancel(ctx), k.client, a.ImportStoredKeys, req); err != nil {
				return err
			}
			p = importProgress{imported: p.imported + len(p.batch), firstLine: p.lastLine + 1}
			k.step = fmt.Sprintf("imported %d key(s), up to line %d", p.imported, p.firstLine-1)
			return nil
		}
		err := k.read(ctx, func(line int, key *limpetv1.ImportedKey) error {
			size := proto.Size(key)
			wouldBeTooLarge := len(p.batch) > 0 && p.bytes+size > importBatchBytes
			if len(p.batch) == class.MaxStoredKeysPerCall || wouldBeTooLarge {
				if err := sendBatch(); err != nil {
					return err
				}
			}
			p.batch, p.bytes, p.lastLine = append(p.batch, key), p.bytes+size, line
			return nil
		})
		if err != nil {
			return err
		}
		return sendBatch()
	})
	if err != nil {
		return p.explain(err)
	}
	return k.printResult(map[string]any{"imported": p.imported}, "imported %d key(s)", p.imported)
}

// explain adds to the error of an import which keys it has stored, and how to continue.
func (p *importProgress) explain(err error) error {
	done := "nothing was imported"
	if p.imported > 0 {
		done = fmt.Sprintf("%d key(s) were imported, up to line %d", p.imported, p.firstLine-1)
	}
	switch {
	case exitCodeOf(err) == exitUnavailable && len(p.batch) > 0:
		if p.imported == 0 {
			done = "no batch was confirmed"
		}
		return fmt.Errorf("%s, and the lines %d to %d may have been stored; to continue, repeat the command with --from-line %[2]d, "+
			"or with --from-line %[4]d if it then finds stored data: %w", done, p.firstLine, p.lastLine, p.lastLine+1, err)
	case p.imported > 0:
		return fmt.Errorf("%s; to continue, repeat the command with --from-line %d: %w", done, p.firstLine, err)
	}
	return fmt.Errorf("%s: %w", done, err)
}
