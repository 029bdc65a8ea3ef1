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

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/host/textfile"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/storedjson"
	"github.com/limpet-dev/limpet/transport/class"
)

const (
	// maxImportLineBytes leaves room for white space and escapes in the largest key or item.
	maxImportLineBytes = 8 * limpetv1.MaxCallItemBytes
	// importBatchBytes is the size of a call, unless a single key is larger. Nodes with a small max-message would refuse
	// larger calls, and the command may lack the permission to read that setting.
	importBatchBytes = 256 << 10
	// maxInlineItemBytes limits the items that travel with their key, without an upload. Their encoding can triple their size,
	// and they must fit into one call together with the largest state.
	maxInlineItemBytes = importBatchBytes
)

// keyImport is one execution of `limpet key import`.
type keyImport struct {
	*client

	file           *os.File
	replace, force bool
	firstLine      int
	step           string        // what the command is doing, for the progress
	longLists      map[int]int64 // from the listChecker
}

func newImportKeys(c *client) *cobra.Command {
	k := &keyImport{client: c}
	cmd := &cobra.Command{
		Use: "import [FILE]", Short: "Store the state, the lists and the timers of keys from JSON lines", Args: cobra.MaximumNArgs(1),
		Long: `Store the data of keys from a file with one JSON object on each line. Without FILE, or with -, the command
reads standard input. "limpet key export" prints such lines, and this one is enough:

  ` + storedjson.ExampleLine + `

A line can also have "expires", a time such as 2030-01-31T12:00:00Z, and "timers", a list of objects with "name", "method",
"due" and optionally "argument". Timers that are due start their calls at once. Without "expires", a key stays until a call
applies the option keep of its class.

Stored lists go into the key's line, as in "lists":{"messages":["one"]}. Any number of lines directly after it can add items:

  ` + storedjson.ExampleItemsLine + `

An export also states how many items there are, so that a missing line is noticed: "lists":{"messages":{"length":3,"items":["one"]}},
and in each further line "start", the position of its first item. Correct or remove these numbers if you add or remove items.

A key appears only when all its items have arrived. Until then, the old and the new items both count towards the quota.

A key that has stored data needs --replace, which accepts it only if it is unchanged since the export. For this, the key's line
must keep its "revision", also if you edit the rest. --replace also refuses a key that was deleted after its export from this
cluster. With --force, it overwrites every key, also with lines that have no revision or are from another cluster.

The command checks the whole file first, and imports nothing if a line is wrong or --replace refuses a key. It can't check that a
state fits its class. Then it sends the keys in batches. If the cluster refuses a batch, the error says which lines were
imported, and how to continue.

Edit an export only with a tool that keeps numbers exact. jq before 1.7 rounds whole numbers beyond 2^53, such as IDs.`,
		Example: "  limpet key import chat.jsonl\n  limpet key export chat --context old | limpet key import --context new\n" +
			"  limpet key export chat | jq -c 'del(.state.draft)' | limpet key import --replace",
		RunE: func(cmd *cobra.Command, args []string) error {
			if k.firstLine < 1 {
				return &exitError{code: exitUsage, err: fmt.Errorf("--from-line is %d: must be 1 or more", k.firstLine)}
			}
			if k.force && !k.replace {
				return &exitError{code: exitUsage, err: errors.New("--force needs --replace; use `limpet key import --replace --force`")}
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
			if k.replacesOnlyUnchanged() {
				if err := k.checkConflicts(cmd.Context()); err != nil {
					return err
				}
			}
			return k.send(cmd.Context())
		},
	}
	cmd.Flags().BoolVar(&k.replace, "replace", false, "overwrite the state, the lists and the timers of keys that are unchanged since their export")
	cmd.Flags().BoolVar(&k.force, "force", false, "with --replace, also overwrite keys that have changed, and store deleted keys again")
	cmd.Flags().IntVar(&k.firstLine, "from-line", 1, "skip the lines before this one, to continue an import")
	return cmd
}

func (k *keyImport) replacesOnlyUnchanged() bool { return k.replace && !k.force }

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

// lineGroup contains successive lines of the file.
type lineGroup struct {
	lines     []storedjson.Line
	numbers   []int
	readBytes int64 // of the whole file so far
}

// read calls visit for each line of the file from --from-line on. It shows the progress with the text in k.step.
//
// Another goroutine parses the next lines meanwhile, so that a batch is ready when the cluster has confirmed the previous one. Only
// one batch is ever in flight: otherwise, the cluster could store a batch after a refused one, and --from-line would meet its keys.
func (k *keyImport) read(ctx context.Context, visit func(number int, line storedjson.Line) error) error {
	defer k.progress.Clear()
	info, err := k.file.Stat()
	if err != nil {
		return fmt.Errorf("read the file: %w", err)
	}
	parsing, stopParsing := context.WithCancel(ctx)
	defer stopParsing()
	groups, firstLine := make(chan lineGroup, 1), k.firstLine
	var parseErr error
	go func() {
		defer close(groups)
		parseErr = parseLines(parsing, k.file, firstLine, groups)
	}()
	for group := range groups {
		k.progress.Set(k.step, group.readBytes, info.Size())
		for i, line := range group.lines {
			if ctx.Err() != nil {
				return errInterrupted
			}
			if err := visit(group.numbers[i], line); err != nil {
				return err
			}
		}
	}
	return parseErr
}

// parseLines sends the lines from firstLine on to groups, in groups of about the size of a batch. It also sends the lines before an
// error. If ctx ends, it returns errInterrupted.
func parseLines(ctx context.Context, file io.ReaderAt, firstLine int, groups chan<- lineGroup) error {
	var group lineGroup
	groupBytes := 0
	send := func() error {
		select {
		case groups <- group:
			group.lines, group.numbers, groupBytes = nil, nil, 0
			return nil
		case <-ctx.Done():
			return errInterrupted
		}
	}
	from := &progressReader{reader: io.NewSectionReader(file, 0, math.MaxInt64), onRead: func(bytes int64) { group.readBytes = bytes }}
	err := textfile.ReadLines(from, maxImportLineBytes, func(number int, text []byte) error {
		if ctx.Err() != nil {
			return errInterrupted
		}
		if number >= firstLine {
			line, err := storedjson.ParseLine(text)
			if err != nil {
				return lineError(number, err)
			}
			group.lines, group.numbers = append(group.lines, line), append(group.numbers, number)
		}
		groupBytes += len(text) // also for skipped lines, so that the progress shows them
		if groupBytes < importBatchBytes {
			return nil
		}
		return send()
	})
	return cmp.Or(send(), err)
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
	k.longLists = map[int]int64{}
	lists := listChecker{longLists: k.longLists}
	err := k.read(ctx, func(line int, parsed storedjson.Line) error {
		if err := lists.add(line, parsed); err != nil || parsed.ContinuesKey {
			return err
		}
		key := parsed.Key
		if err := class.CheckImportedKey(key); err != nil {
			return lineError(line, err)
		}
		keys++
		if at := key.GetExpiresUnixMs(); at != 0 && at <= time.Now().UnixMilli() && len(key.GetCommit().GetTimers()) == 0 {
			expired++
		}
		fileErr = repeats.add(parsed.Name(), line)
		return fileErr
	})
	err = cmp.Or(err, lists.endKey())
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
	case expired > 0 && k.replacesOnlyUnchanged(): // calls that change nothing may have renewed these keys
		return &exitError{code: exitConflict, err: fmt.Errorf("nothing was imported: %d key(s) have expired in the file, but may have been used since; "+
			"export them again, or remove \"expires\", or delete them with `limpet key import --replace --force`", expired)}
	case expired > 0:
		k.warn(fmt.Sprintf(`%d key(s) have expired, so the cluster deletes them; to keep them, remove "expires"`, expired))
	}
	return nil
}

// repeatError returns the error for a line that repeats the key of an earlier line. It reads the key's name from the file.
func (k *keyImport) repeatError(ctx context.Context, line, earlier int) error {
	k.firstLine = earlier
	return k.read(ctx, func(_ int, parsed storedjson.Line) error {
		return lineError(line, input.Invalid("key", parsed.Name(), fmt.Sprint("occurs in line ", earlier, " too"), ""))
	})
}
