package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/storedjson"
	"github.com/limpet-dev/limpet/transport/class"
)

// importSender sends the keys of a checked file in batches. A key with long lists is a batch by itself, and its items go ahead
// as an upload.
type importSender struct {
	*keyImport

	admin     limpetv1.AdminClient
	operation string
	sent      importProgress
	open      openKey
	lacksRoom bool // a part of an upload was refused for a quota
}

// importProgress describes the batches that the cluster has stored, and the next one.
type importProgress struct {
	imported int
	batch    []*limpetv1.ImportedKey
	bytes    int
	// firstLine is the first line that isn't imported, and lastLine the last line of the batch.
	firstLine, lastLine int
}

// openKey is the key whose lines are being read.
type openKey struct {
	key      *limpetv1.ImportedKey // nil before the first line
	lastLine int
	// lists has the items that were read and not sent, and bytes is their size.
	lists []*limpetv1.FieldChange
	bytes int64
	// unsentBytes is the size of the items that the upload still lacks.
	unsentBytes int64
}

// send imports the keys of the checked file.
func (k *keyImport) send(ctx context.Context) error {
	k.step = "importing"
	s := &importSender{keyImport: k, operation: uuid.NewString(), sent: importProgress{firstLine: k.firstLine}}
	if err := k.do(ctx, 0, s.sendRest); err != nil {
		if k.replace && s.lacksRoom {
			err = fmt.Errorf("%w; with --replace, the old and the new items of a key need room together", err)
		}
		return s.sent.explain(err)
	}
	return k.printResult(map[string]any{"imported": s.sent.imported}, "imported %d key(s)", s.sent.imported)
}

// sendRest imports the keys that the cluster hasn't confirmed. The client can call it again, for the local node.
func (s *importSender) sendRest(ctx context.Context, a limpetv1.AdminClient) error {
	s.admin, s.firstLine, s.sent.batch, s.sent.bytes, s.open = a, s.sent.firstLine, nil, 0, openKey{}
	// After Ctrl-C, a call still ends, so that the user learns which keys were imported.
	callCtx := context.WithoutCancel(ctx)
	err := s.read(ctx, func(number int, line storedjson.Line) error { return s.addLine(callCtx, number, line) })
	if err == nil {
		err = s.closeKey(callCtx)
	}
	if err == nil {
		return s.sendBatch(callCtx)
	}
	if s.open.key.GetUpload().GetNumber() > 0 {
		s.open.lists = nil
		_ = s.sendPart(callCtx) // deletes the upload, which would otherwise use the quota until it expires
	}
	return err
}

func (s *importSender) addLine(ctx context.Context, number int, line storedjson.Line) error {
	if !line.ContinuesKey {
		if err := s.closeKey(ctx); err != nil {
			return err
		}
		if s.open = (openKey{key: line.Key, unsentBytes: s.longLists[number]}); s.open.unsentBytes > 0 {
			line.Key.Upload = &limpetv1.UploadPart{Id: uuid.NewString()}
			if err := s.sendBatch(ctx); err != nil {
				return err
			}
		}
	}
	s.open.lastLine = number
	for _, list := range line.Lists {
		for _, item := range list.Items {
			if s.open.bytes > 0 && s.open.bytes+int64(len(item)) > importBatchBytes {
				if err := s.sendPart(ctx); err != nil {
					return err
				}
			}
			s.open.addItem(list.List, item)
		}
	}
	return nil
}

func (k *openKey) addItem(list, item string) {
	i := slices.IndexFunc(k.lists, func(c *limpetv1.FieldChange) bool { return c.GetName() == list })
	if i < 0 {
		i, k.lists = len(k.lists), append(k.lists, &limpetv1.FieldChange{Name: list, Operation: limpetv1.FieldChange_APPEND_ITEMS})
	}
	k.lists[i].Items, k.bytes = append(k.lists[i].Items, item), k.bytes+int64(len(item))
}

// sendPart adds the items that were read to the upload of the open key.
func (s *importSender) sendPart(ctx context.Context) error {
	k := &s.open
	if k.key.GetUpload() == nil {
		return fmt.Errorf("line %d has changed since the file was checked", k.lastLine)
	}
	k.key.Upload.Number++
	k.unsentBytes = max(0, k.unsentBytes-k.bytes)
	part := &limpetv1.ListPart{Space: k.key.GetSpace(), Key: k.key.GetKey(), Part: k.key.GetUpload(), Changes: k.lists, RemainingBytes: k.unsentBytes}
	k.lists, k.bytes = nil, 0
	_, err := withinTimeout(ctx, s.client, s.admin.UploadListPart, &limpetv1.UploadListPartRequest{Part: part, Replace: s.replace})
	s.lacksRoom = s.lacksRoom || status.Code(err) == codes.ResourceExhausted
	return err
}

// closeKey adds the open key to the batch, after its last line.
func (s *importSender) closeKey(ctx context.Context) error {
	key, p := s.open.key, &s.sent
	if key == nil {
		return nil
	}
	if key.GetUpload() != nil {
		if err := s.sendPart(ctx); err != nil {
			return err
		}
		storedjson.EnsureState(key)
		p.batch, p.lastLine = []*limpetv1.ImportedKey{key}, s.open.lastLine
		return s.sendBatch(ctx)
	}
	key.Commit.Changes = append(key.Commit.Changes, s.open.lists...)
	size := proto.Size(key)
	if len(p.batch) == class.MaxStoredKeysPerCall || p.bytes+size > importBatchBytes {
		if err := s.sendBatch(ctx); err != nil {
			return err
		}
	}
	p.batch, p.bytes, p.lastLine = append(p.batch, key), p.bytes+size, s.open.lastLine
	return nil
}

// sendBatch imports the keys of the batch, if it has any.
func (s *importSender) sendBatch(ctx context.Context) error {
	p := &s.sent
	if len(p.batch) == 0 {
		return nil
	}
	req := &limpetv1.ImportStoredKeysRequest{Keys: p.batch, Replace: s.force, ReplaceUnchanged: s.replacesOnlyUnchanged(), Operation: s.operation}
	if _, err := withinTimeout(ctx, s.client, s.admin.ImportStoredKeys, req); err != nil {
		return err
	}
	*p = importProgress{imported: p.imported + len(p.batch), firstLine: p.lastLine + 1}
	s.step = fmt.Sprintf("imported %d key(s), up to line %d", p.imported, p.firstLine-1)
	return nil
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
		return fmt.Errorf("%w; %s, and the lines %d to %d may have been stored; to continue, repeat the command with --from-line %[3]d; "+
			"if that command refuses these keys, use --from-line %[5]d instead", err, done, p.firstLine, p.lastLine, p.lastLine+1)
	case p.imported > 0:
		return fmt.Errorf("%s; to continue, repeat the command with --from-line %d: %w", done, p.firstLine, err)
	}
	return fmt.Errorf("%s: %w", done, err)
}
