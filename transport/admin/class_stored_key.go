package admin

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
)

const (
	// maxImportBytes limits one call, so that other commands don't wait long for its log entry. The largest key fits.
	maxImportBytes = 2 << 20
	// maxClassWarnings limits the unknown classes that one import names.
	maxClassWarnings = 5
)

// ImportStoredKeys stores all keys of the request, or none.
func (s *Service) ImportStoredKeys(ctx context.Context, r *limpetv1.ImportStoredKeysRequest) (*limpetv1.ImportStoredKeysResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	operation, err := input.OptionalID("operation", r.GetOperation())
	if err := cmp.Or(err, input.Range("keys", len(r.GetKeys()), 1, class.MaxStoredKeysPerCall), input.Size("keys", proto.Size(r), maxImportBytes)); err != nil {
		return nil, err
	}
	if r.GetReplace() && r.GetReplaceUnchanged() {
		return nil, input.Invalid("replace_unchanged", "true", "can't be combined with replace", "set only one of them")
	}
	if r.GetReplaceUnchanged() || r.GetOnlyCheck() {
		if err := s.calls.Require(feature.UnchangedImports); err != nil {
			return nil, err
		}
	}
	if r.GetOnlyCheck() {
		conflicts, err := class.ImportConflicts(ctx, s.calls, tenant, r.GetKeys())
		return &limpetv1.ImportStoredKeysResponse{Conflicts: conflicts}, err
	}
	for i, x := range r.GetKeys() {
		if !r.GetReplaceUnchanged() && x != nil {
			x.Revision = "" // it would only fill the log
		}
		if err := class.CheckImportedKey(x); err != nil {
			return nil, fmt.Errorf("keys[%d]: %w", i, err)
		}
		if len(x.GetCommit().GetChanges()) > 0 {
			x.Commit.Version = rand.Text()
		}
	}
	warnings, err := checkImportedClasses(s.view(), tenant, r.GetKeys())
	if err != nil {
		return nil, err
	}
	_, err = s.calls.Propose(ctx, "import the keys", &limpetv1.Command{Kind: &limpetv1.Command_ImportStoredKeys{ImportStoredKeys: &limpetv1.ImportStoredKeys{
		TenantId: string(tenant), Keys: r.GetKeys(), Replace: r.GetReplace(), ReplaceUnchanged: r.GetReplaceUnchanged(),
		Actor: call.CallerActor(ctx), Operation: operation,
	}}})
	if no, ok := errors.AsType[*fsm.Refusal](err); ok && no.Why.Code == cause.NoRoomForImport {
		// The state machine names the number of keys, which reads like a key. Its refusals are stored, so they can't change.
		named, first := *no, r.GetKeys()[0]
		named.Field, named.Got = "key", first.GetSpace()+"/"+first.GetKey()
		return nil, fmt.Errorf("import the keys: %w", &named)
	}
	if err != nil {
		return nil, err
	}
	s.calls.Warn(ctx, warnings...)
	return &limpetv1.ImportStoredKeysResponse{}, nil
}

// UploadListPart stores items for a later import of their key.
func (s *Service) UploadListPart(ctx context.Context, r *limpetv1.UploadListPartRequest) (*limpetv1.UploadListPartResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err := cmp.Or(err, class.CheckListPart(r.GetPart())); err != nil {
		return nil, err
	}
	if p := r.GetPart(); p.GetPart().GetNumber() == 1 && len(p.GetChanges()) > 0 {
		if err := s.checkBeforeUpload(ctx, state.NewKeyID(tenant, p.GetSpace(), p.GetKey()), r.GetReplace()); err != nil {
			return nil, err
		}
	}
	_, err = s.calls.Propose(ctx, "import the lists", &limpetv1.Command{Kind: &limpetv1.Command_UploadListPart{
		UploadListPart: &limpetv1.UploadListPart{TenantId: string(tenant), Part: r.GetPart()},
	}})
	return &limpetv1.UploadListPartResponse{}, err
}

// checkBeforeUpload returns the refusals that the import of a key would get only after its whole upload.
func (s *Service) checkBeforeUpload(ctx context.Context, id state.KeyID, replace bool) error {
	if err := s.calls.WaitUpToDate(ctx); err != nil {
		return err
	}
	view, err := s.calls.ReadViewWith(ctx, id)
	if err != nil {
		return err
	}
	if _, exists := view.StoredKey(id); exists && !replace {
		return refusal.New(fsm.CodeConflict, "key", id.Name(), cause.Because(cause.StoredKeyExists))
	}
	_, err = checkImportedClasses(view, id.Tenant(), []*limpetv1.ImportedKey{{Space: id.Space()}})
	return err
}

// ReadList returns a page of a stored list.
func (s *Service) ReadList(ctx context.Context, r *limpetv1.ReadListRequest) (*limpetv1.ReadListResponse, error) {
	return class.ReadList(ctx, s.calls, r)
}

// checkImportedClasses warns about classes that aren't stored classes yet: their workers may start later. It returns an error
// for a class in the wrong case, whose keys no worker would ever read.
func checkImportedClasses(v state.View, tenant state.TenantID, keys []*limpetv1.ImportedKey) (warnings []string, _ error) {
	classes, isChecked := v.Classes(tenant), map[string]bool{}
	for _, x := range keys {
		name := x.GetSpace()
		switch found, isClass := classes.Find(name); {
		case found.IsStored || isChecked[name]:
		case !isClass && classes.Has(strings.ToLower(name)):
			return nil, input.Invalid("class", name, "must be written as its workers register it", "use "+strings.ToLower(name))
		case len(warnings) < maxClassWarnings:
			isChecked[name] = true
			warnings = append(warnings, fmt.Sprintf("no stored class %q is registered, so calls with this class are refused until its worker starts; "+
				"the name includes the namespace, and is usually in lower case", name))
		}
	}
	return warnings, nil
}

// DeleteStoredKeys deletes the state, the lists, the timers and the folders of keys.
func (s *Service) DeleteStoredKeys(ctx context.Context, r *limpetv1.DeleteStoredKeysRequest) (*limpetv1.DeleteStoredKeysResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	operation, err := input.OptionalID("operation", r.GetOperation())
	err = cmp.Or(err, input.Range("keys", len(r.GetKeys()), 1, class.MaxStoredKeysPerCall))
	for _, key := range r.GetKeys() {
		err = cmp.Or(err, class.CheckStoredKey(r.GetSpace(), key))
	}
	if err != nil {
		return nil, err
	}
	// The name must be exact: after the last key of Chat is gone, a repeated call must not delete the keys of chat.
	res, err := s.calls.Propose(ctx, "delete the keys", &limpetv1.Command{Kind: &limpetv1.Command_DeleteStoredKeys{DeleteStoredKeys: &limpetv1.DeleteStoredKeys{
		TenantId: string(tenant), Space: r.GetSpace(), Keys: r.GetKeys(), Actor: call.CallerActor(ctx), Operation: operation,
	}}})
	if err != nil {
		return nil, err
	}
	return &limpetv1.DeleteStoredKeysResponse{Deleted: res.IDs}, nil
}
