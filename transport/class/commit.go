package class

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
	"github.com/limpet-dev/limpet/transport/apierror"
)

const (
	maxStoredMillis = limpetv1.MaxStoredDays * int64(24*time.Hour/time.Millisecond)
	// maxCommitEntries limits the work for one commit, in which all old fields can give way to new ones. The state machine checks
	// the limits for a key.
	maxCommitEntries = 2 * limpetv1.MaxStoredFields
)

var (
	versionPattern = regexp.MustCompile(`^[0-9A-Za-z]{1,64}$`)
	methodPattern  = regexp.MustCompile(`^[a-z0-9][a-z0-9_-]{0,99}$`)
)

// CommitCall ends a call of a stored class with its result and its changes. It checks the form and the size of the commit. The
// state machine then checks it against the stored data; see fsm/class_commit.go.
func (s *Service) CommitCall(ctx context.Context, r *limpetv1.CommitCallRequest) (*limpetv1.CommitCallResponse, error) {
	t, attempt, err := parseAttempt(ctx, r)
	if err != nil {
		return nil, err
	}
	attempt.Kind, attempt.Times = compat.StepActionEventType_STEP_EVENT_TYPE_FAILED, s.Reporter.CallTimes(ctx)
	// A refused report would leave the attempt running until its timeout.
	fail := func(code, why string, isFinal bool) (*limpetv1.CommitCallResponse, error) {
		attempt.Payload, attempt.NoRetry = taskerror.Mark(code, input.Clean("nothing was stored: "+why), ""), isFinal
		return &limpetv1.CommitCallResponse{}, s.Reporter.Propose(ctx, t, attempt)
	}
	if err := cmp.Or(checkEventLimits(r.GetCommit().GetEvents()), checkItemBytes(r.GetCommit().GetChanges())); err != nil {
		return fail(taskerror.StateLimit, err.Error(), true)
	}
	if err := checkCommit(r.GetCommit()); err != nil {
		return fail(taskerror.BadState, err.Error(), true)
	}
	if size := addedBytes(r.GetCommit()); size > limpetv1.MaxStoredKeyBytes {
		return fail(taskerror.StateLimit, fmt.Sprintf("the changes have %d bytes, but the limit for a key is %d", size, limpetv1.MaxStoredKeyBytes), true)
	}
	if err := s.planCuts(ctx, t, attempt.TaskRun, r.GetCommit()); err != nil {
		if _, isInvalid := errors.AsType[*input.Error](err); isInvalid {
			return fail(taskerror.BadState, err.Error(), true)
		}
		return nil, err
	}
	if needed, changesLists := fsm.FeatureOfListChanges(r.GetCommit().GetChanges()); changesLists {
		switch err := s.Cluster.Require(needed); {
		case err != nil && needed == feature.LargeTurns:
			return fail(taskerror.StateLimit, err.Error(), true)
		case err != nil:
			return fail(taskerror.BadState, err.Error(), false)
		}
	}
	completion := attempt
	completion.Kind, completion.Payload, completion.Commit = compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED, r.GetOutput(), r.GetCommit()
	err = s.Reporter.Propose(ctx, t, completion)
	if no, ok := apierror.RefusalOf(err); ok && no.Code == fsm.CodeExhausted { // a node is low on memory
		return fail(taskerror.StateLimit, no.Want, false)
	}
	return &limpetv1.CommitCallResponse{}, err
}

// checkCommit returns an error unless the commit of a call or an import is well formed. It removes the white space from its JSON.
// The state machine depends on these checks, and adds those that need the stored data.
func checkCommit(c *limpetv1.Commit) error {
	if c == nil {
		return input.Invalid("commit", "", "must not be missing", "")
	}
	if c.GetIsShared() && !proto.Equal(c, &limpetv1.Commit{IsShared: true}) {
		return input.Invalid("commit.is_shared", "true", "must be the only field, because a shared method changes nothing", "")
	}
	return cmp.Or(checkVersions(c), checkContents(c), checkEvents(c.GetEvents()))
}

func checkEvents(events []string) (err error) {
	for i, event := range events {
		field := fmt.Sprintf("commit.events[%d]", i)
		if events[i], err = compactJSON(field, event); err != nil {
			return err
		}
		if events[i] == "" {
			return input.Invalid(field, event, "must be a JSON value", "")
		}
	}
	return nil
}

// checkEventLimits returns an error if a call has published too much. The state machine depends on this check.
func checkEventLimits(events []string) error {
	size := 0
	for _, event := range events {
		size += len(event)
	}
	if len(events) > limpetv1.MaxCallEvents || size > limpetv1.MaxCallEventBytes {
		return fmt.Errorf("the call has published %d events with %d bytes, but the limit is %d events with %d bytes",
			len(events), size, limpetv1.MaxCallEvents, limpetv1.MaxCallEventBytes)
	}
	return nil
}

func checkContents(c *limpetv1.Commit) error {
	err := cmp.Or(
		input.Range("commit.changes", len(c.GetChanges()), 0, maxCommitEntries+limpetv1.MaxKeyLists),
		input.Range("commit.timers", len(c.GetTimers()), 0, maxCommitEntries),
		input.Range("commit.cancelled_timers", len(c.GetCancelledTimers()), 0, maxCommitEntries),
		input.Range("commit.keep_ms", c.GetKeepMs(), 0, maxStoredMillis),
	)
	if err != nil {
		return err
	}
	fields, lists, timers := nameSet{}, nameSet{}, nameSet{}
	for _, change := range c.GetChanges() {
		if change.IsOfList() {
			err = cmp.Or(lists.add("lists", change.GetName()), checkListChange(change))
		} else {
			err = cmp.Or(fields.add("state", change.GetName()), checkFieldChange(change))
		}
		if err != nil {
			return err
		}
	}
	for _, name := range c.GetCancelledTimers() {
		if err := timers.add("timers", name); err != nil {
			return err
		}
	}
	for _, t := range c.GetTimers() {
		if err := cmp.Or(timers.add("timers", t.GetName()), checkTimer(t)); err != nil {
			return err
		}
	}
	return nil
}

// CheckImportedKey is like checkCommit for a key of an import, whose commit has no version yet. It also checks the limits
// for one key, so that a client can check all its keys before it sends the first.
func CheckImportedKey(x *limpetv1.ImportedKey) error {
	c := x.GetCommit()
	if c.GetBaseVersion()+c.GetVersion() != "" || c.GetDestroy() || c.GetIsShared() || len(c.GetCancelledTimers())+len(c.GetEvents()) > 0 ||
		c.GetHasDroppedInstance() || len(c.GetChanges())+len(c.GetTimers()) == 0 {
		return input.Invalid("commit", x.GetKey(), "must set fields or timers, and have no versions, destroy, cancelled_timers or events", "")
	}
	if slices.ContainsFunc(c.GetChanges(), (*limpetv1.FieldChange).IsCut) {
		return input.Invalid("commit.changes.operation", "CUT_ITEMS", "can't be used in an import", "")
	}
	if x.GetUpload() != nil {
		if err := cmp.Or(checkUploadPart("upload.", x.GetUpload()), input.Range("commit.changes", len(c.GetChanges()), 1, maxCommitEntries)); err != nil {
			return err
		}
	}
	fields := slices.DeleteFunc(slices.Clone(c.GetChanges()), (*limpetv1.FieldChange).IsOfList)
	err := cmp.Or(
		CheckStoredKey(x.GetSpace(), x.GetKey()),
		checkCount("state", len(fields), "fields", limpetv1.MaxStoredFields),
		checkCount("lists", len(c.GetChanges())-len(fields), "lists", limpetv1.MaxKeyLists),
		checkItemBytes(c.GetChanges()),
		checkCount("timers", len(c.GetTimers()), "timers", limpetv1.MaxKeyTimers),
		checkDate("expires", x.GetExpiresUnixMs()),
		checkRevision(x),
	)
	if err := cmp.Or(err, checkContents(c)); err != nil {
		return err
	}
	size := addedBytes(c)
	for _, change := range fields {
		size += len(change.GetName())
	}
	for _, t := range c.GetTimers() {
		size += len(t.GetName())
	}
	return checkCount("state", size, "bytes", limpetv1.MaxStoredKeyBytes)
}

func checkCount(field string, count int, unit string, limit int) error {
	if count > limit {
		return input.Invalid(field, fmt.Sprint(count, " ", unit), fmt.Sprintf("exceeds the limit of %d %s for one key", limit, unit), "")
	}
	return nil
}

// checkDate checks a time in Unix milliseconds, which is 0 if it is unset.
func checkDate(field string, at int64) error {
	if at < 0 || at > time.Now().UnixMilli()+maxStoredMillis {
		want := fmt.Sprintf("must be after 1970, and at most %d days from now", limpetv1.MaxStoredDays)
		return input.Invalid(field, time.UnixMilli(at).UTC().Format(time.RFC3339), want, "")
	}
	return nil
}

// addedBytes returns a lower bound for the size of the key after a commit.
func addedBytes(c *limpetv1.Commit) (n int) {
	for _, change := range c.GetChanges() {
		n += len(change.GetValue())
	}
	for _, t := range c.GetTimers() {
		n += len(t.GetArgument()) + len(t.GetHints())
	}
	return n
}

func checkVersions(c *limpetv1.Commit) error {
	switch version, base := c.GetVersion(), c.GetBaseVersion(); {
	case base != "" && !versionPattern.MatchString(base):
		return input.Invalid("commit.base_version", base, "must be the version from the assignment", "")
	case len(c.GetChanges()) == 0 && version != "":
		return input.Invalid("commit.version", version, "must be empty, because no field changes", "")
	case len(c.GetChanges()) > 0 && (!versionPattern.MatchString(version) || version == base):
		return input.Invalid("commit.version", version, "must be a new text of 1 to 64 letters and digits", "")
	}
	return nil
}

// nameSet contains the names of the fields, the lists or the timers in a commit.
type nameSet map[string]bool

func (s nameSet) add(field, name string) error {
	switch {
	case name == "":
		return input.Invalid(field, name, "must not have an empty name", "")
	case s[name]:
		return input.Invalid(field, name, "must have each name only once", "")
	}
	s[name] = true
	return input.Text(field, name, limpetv1.MaxStoredNameBytes)
}

func checkFieldChange(c *limpetv1.FieldChange) (err error) {
	field := "state." + c.GetName()
	if len(c.GetItems()) > 0 || c.GetKeptItems() != 0 || c.GetCut() != nil {
		return input.Invalid(field+".operation", c.GetOperation().String(), "must be APPEND_ITEMS, REPLACE_ITEMS or CUT_ITEMS, because the change has items, kept_items or cut", "")
	}
	switch c.GetOperation() {
	case limpetv1.FieldChange_REMOVE:
		if c.GetValue() != "" {
			return input.Invalid(field, c.GetValue(), "must have no value, because it is removed", "")
		}
		return nil
	case limpetv1.FieldChange_SET, limpetv1.FieldChange_APPEND:
		if c.Value, err = compactJSON(field, c.GetValue()); err != nil {
			return err
		}
		if c.GetValue() == "" {
			return input.Invalid(field, "", "must have a value", "")
		}
		if c.GetOperation() == limpetv1.FieldChange_APPEND && !strings.HasPrefix(c.GetValue(), "[") {
			return input.Invalid(field, c.GetValue(), "must be a list of the items to append", "")
		}
		return nil
	case limpetv1.FieldChange_OPERATION_UNSPECIFIED, limpetv1.FieldChange_APPEND_ITEMS, limpetv1.FieldChange_REPLACE_ITEMS, limpetv1.FieldChange_CUT_ITEMS:
	}
	return input.Invalid(field+".operation", c.GetOperation().String(), "must be SET, APPEND, REMOVE, APPEND_ITEMS, REPLACE_ITEMS or CUT_ITEMS", "")
}

func checkTimer(t *limpetv1.TimerSetting) error {
	field := "timers." + t.GetName() + "."
	var argumentErr, hintsErr, idErr error
	t.CallId, idErr = input.OptionalID(field+"call_id", t.GetCallId())
	t.Argument, argumentErr = compactJSON(field+"argument", t.GetArgument())
	t.Hints, hintsErr = compactJSON(field+"hints", t.GetHints())
	switch at := t.GetAtUnixMs(); {
	case !methodPattern.MatchString(t.GetMethod()):
		return input.Invalid(field+"method", t.GetMethod(), "must be the name of a method in lower case", "")
	case at != 0 && t.GetAfterMs() != 0:
		return input.Invalid(field+"after_ms", fmt.Sprint(t.GetAfterMs()), "must be 0, because the timer has a date", "")
	}
	return cmp.Or(checkDate(field+"due", t.GetAtUnixMs()), argumentErr, hintsErr, idErr, input.Range(field+"after_ms", t.GetAfterMs(), 0, maxStoredMillis))
}

// compactJSON checks a JSON text, and removes the white space between its tokens. An empty text stays empty.
func compactJSON(field, text string) (string, error) {
	if strings.TrimSpace(text) == "" {
		return "", nil
	}
	return input.CompactJSON(field, text)
}
