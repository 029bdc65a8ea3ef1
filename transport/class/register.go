package class

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// A worker registers each method as a workflow, and then itself. Some options of a class belong to the workflow, and others
// to the worker, because two versions of the code can run side by side; see fsm/class_options.go.

// CheckOptions returns an error unless all nodes support the options of a workflow.
func CheckOptions(d *call.Cluster, workflow string, options *limpetv1.ClassOptions) error {
	if len(options.ProtoReflect().GetUnknown()) > 0 {
		return input.Invalid("options", workflow, "has an option that this version doesn't know", "upgrade the nodes")
	}
	switch {
	case options.GetTimerOnly() && (!options.GetStored() || options.GetShared()):
		return input.Invalid("options", workflow, "can have timer_only only in a stored class, and not together with shared", "")
	case options.GetTimerOnly():
		return d.Require(feature.TimerOnlyMethods)
	case options.GetStored():
		return d.Require(feature.StoredClasses)
	case options.GetShared():
		return d.Require(feature.SharedMethods)
	case options.GetUnrecorded():
		return d.Require(feature.UnrecordedRuns)
	}
	return d.Require(feature.WorkerClasses) // see [limpetv1.HeaderClasses]
}

// ApplyOptions adds options to the definition of a method or a free workflow. A shared method gets other limits and slots, so that
// its calls run beside the other calls of their key.
func ApplyOptions(v state.View, d *limpetv1.WorkflowDefinition, options *limpetv1.ClassOptions) {
	if options.GetStored() || options.GetUnrecorded() || options.GetShared() {
		d.ClassOptions = options
	}
	if !options.GetShared() {
		return
	}
	d.Concurrency = slices.DeleteFunc(d.GetConcurrency(), call.IsKeyLimit)
	if v.Has(feature.SharedCallLimits) {
		d.Concurrency = append(d.Concurrency, &limpetv1.Concurrency{
			Expression: state.MethodKeyExpression, MaxRuns: limpetv1.SharedSlots, Strategy: int32(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN),
		})
	}
	d.Tasks[0].Slots = []*limpetv1.SlotRequest{{Type: limpetv1.SharedSlotType, Units: 1}}
}

// AddWorkerClasses adds the classes in the header of a registration to its command, sorted. Each needs the label for its space.
// It adds the worker's disk only if a class has a folder.
func AddWorkerClasses(ctx context.Context, d *call.Cluster, cmd *limpetv1.RegisterWorker) error {
	const field = "header " + limpetv1.HeaderClasses
	var declared limpetv1.WorkerClasses
	if header := request.Header(ctx, limpetv1.HeaderClasses); proto.Unmarshal([]byte(header), &declared) != nil {
		return input.Invalid(field, strconv.Itoa(len(header))+" bytes", "must be an encoded WorkerClasses", "")
	}
	classes, labels := declared.GetClasses(), cmd.GetLabels()
	if err := input.Range(field+": unrecorded.length", len(declared.GetUnrecorded()), 0, len(labels)); err != nil {
		return err
	}
	for _, space := range declared.GetUnrecorded() {
		if i := slices.IndexFunc(classes, func(c *limpetv1.WorkerClass) bool { return c.GetSpace() == space }); i >= 0 {
			classes[i].Unrecorded = true
		} else {
			classes = append(classes, &limpetv1.WorkerClass{Space: space, Unrecorded: true})
		}
	}
	slices.SortFunc(classes, func(a, b *limpetv1.WorkerClass) int { return strings.Compare(a.GetSpace(), b.GetSpace()) })
	for i, c := range classes {
		key := limpetv1.StickyKeyPrefix + c.GetSpace()
		switch {
		case !slices.ContainsFunc(labels, func(l *limpetv1.Label) bool { return l.GetKey() == key }):
			return input.Invalid(field+": space", c.GetSpace(), "must be a space for which the worker has a label "+limpetv1.StickyKeyPrefix+"SPACE", "")
		case i > 0 && classes[i-1].GetSpace() == c.GetSpace():
			return input.Invalid(field+": space", c.GetSpace(), "must occur only once", "")
		case len(c.ProtoReflect().GetUnknown()) > 0:
			return input.Invalid(field+": space", c.GetSpace(), "has an option that this version doesn't know", "upgrade the nodes")
		}
		methods := slices.Concat(c.GetSharedMethods(), c.GetAtMostOnceMethods())
		if err := cmp.Or(input.NotNegative(field+": version", c.GetVersion()), input.Names(field+": methods", methods)); err != nil {
			return err
		}
		if err := cmp.Or(checkStoredOptions(d, field+": ", c), checkPortOptions(d, field+": ", c), checkResourceOptions(d, field+": ", c, classes[:i])); err != nil {
			return err
		}
		if c.GetFolder() == nil {
			continue
		}
		if err := checkFolderOptions(field+": ", c, declared.GetDisk()); err != nil {
			return err
		}
		if err := d.Require(feature.Folders); err != nil {
			return fmt.Errorf("class %q: %w", c.GetSpace(), err)
		}
		cmd.Disk = declared.GetDisk()
	}
	cmd.Classes = classes
	return nil
}

// checkStoredOptions returns an error if a stored class declares invalid options, or any before all nodes support them.
func checkStoredOptions(d *call.Cluster, prefix string, c *limpetv1.WorkerClass) error {
	stored := c.GetStored()
	switch {
	case stored == nil:
		return nil
	case len(stored.ProtoReflect().GetUnknown()) > 0:
		return input.Invalid(prefix+"space", c.GetSpace(), "has an option of its state that this version doesn't know", "upgrade the nodes")
	}
	return cmp.Or(input.Range(prefix+"stored.keep_ms", stored.GetKeepMs(), 0, maxStoredMillis), d.Require(feature.CurrentKeep))
}

// checkPortOptions returns an error if a class declares ports with invalid options, or before all nodes support them.
func checkPortOptions(d *call.Cluster, prefix string, c *limpetv1.WorkerClass) error {
	ports := c.GetPorts()
	switch {
	case ports == nil:
		return nil
	case len(ports.ProtoReflect().GetUnknown()) > 0:
		return input.Invalid(prefix+"space", c.GetSpace(), "has an option of its ports that this version doesn't know", "upgrade the nodes")
	}
	if err := input.Range(prefix+"ports.keep_ms", ports.GetKeepMs(), 0, maxStoredMillis); err != nil {
		return err
	}
	if err := d.Require(feature.Ports); err != nil {
		return fmt.Errorf("class %q: %w", c.GetSpace(), err)
	}
	return nil
}

// sharedSlotsOfWorker lets a hundred keys of one worker reach the limit of a shared method.
const sharedSlotsOfWorker = 100 * limpetv1.SharedSlots

// WidenSharedSlots raises the slots for shared calls in a registration, if [ApplyOptions] limits these calls for each key.
func WidenSharedSlots(v state.View, slots []*limpetv1.SlotRequest) {
	for _, x := range slots {
		if x.GetType() == limpetv1.SharedSlotType && x.GetUnits() == limpetv1.SharedSlots && v.Has(feature.SharedCallLimits) {
			x.Units = sharedSlotsOfWorker
		}
	}
}

// ownWorker returns the calling worker, for a call that needs a feature.
func (s *Service) ownWorker(ctx context.Context, workerID string, needed feature.Feature) (*state.Worker, error) {
	id, err := input.ID("worker_id", workerID)
	if err == nil {
		err = s.requireCurrent(ctx, needed)
	}
	if err != nil {
		return nil, err
	}
	return s.Cluster.OwnWorker(ctx, state.WorkerID(id))
}
