package main

import (
	"context"
	"fmt"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/internal/text/storedjson"
	"github.com/limpet-dev/limpet/transport/class"
)

// maxNamedConflicts limits the keys that the error of an import names.
const maxNamedConflicts = 10

// importConflicts describes the keys of a file that --replace would refuse.
type importConflicts struct {
	count int
	// named has a line of text for each of the first keys, and firstCode is the reason of the first one.
	named     []string
	firstCode cause.Code
	// firstFreeLine is the first line without a conflict, and lastLine the last line with one.
	firstFreeLine, lastLine int
}

// checkConflicts returns an error if --replace would refuse a key of the file. The cluster checks each key again when it stores
// it. This earlier check keeps a migration from stopping halfway, because a new export would then have both old and migrated keys.
func (k *keyImport) checkConflicts(ctx context.Context) error {
	k.step = "comparing the keys"
	var found importConflicts
	err := k.do(ctx, 0, func(ctx context.Context, a limpetv1.AdminClient) (err error) {
		found, err = k.findConflicts(ctx, a)
		return err
	})
	switch {
	case err != nil:
		return fmt.Errorf("nothing was imported: compare the keys with their revisions, which --force skips: %w", err)
	case found.count > 0:
		return &exitError{code: exitConflict, err: found.explain()}
	}
	return nil
}

func (k *keyImport) findConflicts(ctx context.Context, a limpetv1.AdminClient) (found importConflicts, _ error) {
	var keys []*limpetv1.ImportedKey
	var lines []int
	bytes := 0
	ask := func() error {
		if len(keys) == 0 {
			return nil
		}
		res, err := withinTimeout(ctx, k.client, a.ImportStoredKeys, &limpetv1.ImportStoredKeysRequest{Keys: keys, OnlyCheck: true})
		for i, code := range res.GetConflicts()[:min(len(keys), len(res.GetConflicts()))] {
			found.add(lines[i], keys[i], cause.Code(code))
		}
		keys, lines, bytes = nil, nil, 0
		return err
	}
	err := k.read(ctx, func(number int, line storedjson.Line) error {
		if line.ContinuesKey {
			return nil
		}
		key := &limpetv1.ImportedKey{Space: line.Key.GetSpace(), Key: line.Key.GetKey(), Revision: line.Key.GetRevision(), ExpiresUnixMs: line.Key.GetExpiresUnixMs()}
		keys, lines, bytes = append(keys, key), append(lines, number), bytes+len(line.Name())+len(key.GetRevision())
		if len(keys) == class.MaxStoredKeysPerCall || bytes >= importBatchBytes {
			return ask()
		}
		return nil
	})
	if err == nil {
		err = ask()
	}
	return found, err
}

// add records the result for the next key. The code is empty if the key has no conflict.
func (c *importConflicts) add(line int, key *limpetv1.ImportedKey, code cause.Code) {
	if code == "" {
		if c.firstFreeLine == 0 {
			c.firstFreeLine = line
		}
		return
	}
	if c.count++; c.count == 1 {
		c.firstCode = code
	}
	c.lastLine = line
	if len(c.named) < maxNamedConflicts {
		c.named = append(c.named, fmt.Sprintf("line %d: %s %s", line, output.Key(key.GetSpace()+"/"+key.GetKey()), say.Reason(cause.Because(code))))
	}
}

func (c *importConflicts) explain() error {
	text := strings.Join(c.named, "; ")
	if more := c.count - len(c.named); more > 0 {
		text += fmt.Sprintf("; and %d more", more)
	}
	text += "; export the keys again and keep their \"revision\", or remove their lines, or overwrite them with `limpet key import --replace --force`"
	if c.firstFreeLine > c.lastLine && c.firstCode != cause.StoredKeyDeleted {
		text += fmt.Sprintf("; if an earlier import of this file has stopped after these keys, continue with --from-line %d", c.firstFreeLine)
	}
	return fmt.Errorf("nothing was imported, because --replace refuses %d key(s): %s", c.count, text)
}
