package state

import (
	"fmt"
	"reflect"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/fsm/state/frame"
)

// fillFields sets each exported field of an object, and of the objects in it, to a different value that is not zero.
func fillFields(v reflect.Value, next *int) {
	*next++
	if v.Type() == reflect.TypeFor[[]cause.Reason]() { // reasons can contain reasons
		v.Set(reflect.ValueOf([]cause.Reason{cause.Because("of", "text "+fmt.Sprint(*next))}))
		return
	}
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillFields(v.Elem(), next)
	case reflect.Struct:
		for i := range v.NumField() {
			if v.Type().Field(i).IsExported() {
				fillFields(v.Field(i), next)
			}
		}
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 2, 2))
		fillFields(v.Index(0), next)
		fillFields(v.Index(1), next)
	case reflect.Array:
		for i := range v.Len() {
			fillFields(v.Index(i), next)
		}
	case reflect.String:
		v.SetString("text " + fmt.Sprint(*next))
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Uint8, reflect.Uint64:
		v.SetUint(uint64(*next%200 + 1))
	default:
		v.SetInt(int64(*next))
	}
}

// derivedFields lists the fields that are computed from others. Snapshots do not contain them.
var derivedFields = map[reflect.Type][]string{
	reflect.TypeFor[Version](): {"Name", "Sticky", "DefaultPriority", "Tasks", "OnFailure", "EventTriggers", "Filters", "Crons", "CronInput", "Idempotency", "KeySpace", "KeyExpression", "Stored", "Unrecorded", "SharedMethod", "TimerOnly", "GatedFeatures", "Limits", "Conditional"},
}

// eachObject returns an empty object of each type that snapshots contain.
func eachObject(t *testing.T) (out []codec.Object) {
	t.Helper()
	for i := range tableInfos {
		if tableInfos[i].kind == 0 {
			continue
		}
		x := tablesOf(New().View)
		if err := tableInfos[i].load(x, &codec.Codec{}, nil); err != nil {
			t.Fatal(err)
		}
		if err := tableInfos[i].scan(x, func(_ byte, o codec.Object) error {
			out = append(out, o)
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
	return out
}

// A snapshot would lose a field that is missing in the method Fields, or that has the number of another field.
func TestSnapshotsContainAllFields(t *testing.T) {
	for _, o := range append(eachObject(t), &snapshotHeader{}, &frame.Footer{}, &settings.Settings{}) {
		next := 0
		fillFields(reflect.ValueOf(o).Elem(), &next)
		for _, name := range derivedFields[reflect.TypeOf(o).Elem()] {
			reflect.ValueOf(o).Elem().FieldByName(name).SetZero()
		}
		for name, c := range map[string]codec.Codec{"alone": {}, "among others": codec.Sharing()} {
			again, _ := reflect.TypeAssert[codec.Object](reflect.New(reflect.TypeOf(o).Elem()))
			if err := c.Decode(codec.Encode(nil, o), again); err != nil || c.Skipped() != 0 {
				t.Errorf("%T, %s: got error %v and %d skipped fields", o, name, err, c.Skipped())
			}
			if diff := cmp.Diff(o, again, cmp.Exporter(func(reflect.Type) bool { return true })); diff != "" {
				t.Errorf("%T, %s: the decoded object differs: %s", o, name, diff)
			}
		}
	}
}
