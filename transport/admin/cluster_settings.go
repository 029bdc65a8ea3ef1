package admin

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// sharedSetting is a setting that all nodes share.
type sharedSetting struct {
	name        string // name on the command line and in settings files
	field       string // name of the field in limpet.v1.Settings
	description string
	format      func(*settings.Settings) string
	// parse parses text and stores the value in to. If the text is not valid, parse returns a description of the
	// allowed values.
	parse func(text string, to *limpetv1.Settings) (want string)
}

// automaticValue is a value for max-live-bytes and max-stored-bytes. With it, the cluster derives the limit from the memory or
// the disks of its nodes.
const automaticValue = "auto"

// sharedSettings contains all settings that are part of the replicated state.
var sharedSettings = []sharedSetting{ //nolint:gochecknoglobals // a table that is never changed
	durationSetting("soft-patience", "soft_patience", "maximum wait of a SOFT task for a slot on its worker; then another worker can run it", time.Millisecond,
		func(s *settings.Settings) time.Duration { return s.SoftPatience }, func(s *limpetv1.Settings, v int64) { s.SoftPatience = v }),
	durationSetting("schedule-timeout", "schedule_timeout", "maximum wait of a task for a worker, if the task sets no schedule timeout", time.Millisecond,
		func(s *settings.Settings) time.Duration { return s.ScheduleTimeout }, func(s *limpetv1.Settings, v int64) { s.ScheduleTimeout = v }),
	durationSetting("execution-timeout", "execution_timeout", "maximum duration of a task attempt, if the task sets no timeout", time.Millisecond,
		func(s *settings.Settings) time.Duration { return s.ExecutionTimeout }, func(s *limpetv1.Settings, v int64) { s.ExecutionTimeout = v }),
	durationSetting("delivery-timeout", "delivery_timeout", "time in which a worker must confirm that it started a task", time.Millisecond,
		func(s *settings.Settings) time.Duration { return s.DeliveryTimeout }, func(s *limpetv1.Settings, v int64) { s.DeliveryTimeout = v }),
	numberSetting("max-requeues", "max_requeues", "maximum number of times that a task is queued again after a lost worker or a failed delivery", math.MaxInt32,
		func(s *settings.Settings) int64 { return int64(s.MaxRequeues) }, func(s *limpetv1.Settings, v int64) { s.MaxRequeues = int32(v) }),
	{
		"cancel-children", "cancel_children", "cancel the runs that a cancelled task started",
		func(s *settings.Settings) string { return strconv.FormatBool(s.CancelChildren) },
		func(text string, to *limpetv1.Settings) string {
			if text != "true" && text != "false" {
				return "must be true or false"
			}
			to.CancelChildren = text == "true"
			return ""
		},
	},
	durationSetting("memory-age", "retention_age", "age at which finished runs move from memory to disk", time.Minute,
		func(s *settings.Settings) time.Duration { return s.RetentionAge }, func(s *limpetv1.Settings, v int64) { s.RetentionAge = v }),
	numberSetting("memory-runs", "retention_runs", "maximum number of finished runs in memory; the oldest move to disk, but never within 15s of their end", math.MaxInt32,
		func(s *settings.Settings) int64 { return int64(s.RetentionRuns) }, func(s *limpetv1.Settings, v int64) { s.RetentionRuns = int32(v) }),
	numberSetting("max-live-runs", "max_live_runs", "maximum number of unfinished runs; further runs are refused", math.MaxInt64,
		func(s *settings.Settings) int64 { return int64(s.LiveRuns()) }, func(s *limpetv1.Settings, v int64) { s.MaxLiveRuns = v }),
	{
		"max-live-bytes", "max_live_bytes", "maximum size in bytes of the data of all runs in memory; auto chooses it by the memory of the smallest node",
		func(s *settings.Settings) string {
			bytes := int64(s.LiveBytes())
			if settings.Automatic(s.MaxLiveBytes) {
				bytes -= bytes % mebibyte
			}
			return strconv.FormatInt(bytes, 10)
		},
		func(text string, to *limpetv1.Settings) string {
			if text == automaticValue {
				return ""
			}
			bytes, ok := input.Bytes(text)
			if !ok || bytes < mebibyte {
				return "must be a size of 1MiB or more, for example 2GiB, or auto to choose it by the memory of the smallest node"
			}
			to.MaxLiveBytes = settings.Chosen(bytes)
			return ""
		},
	},
	{
		"max-stored-bytes", "max_stored_bytes", "maximum size in bytes of all stored state, lists and timers; auto is a third of the smallest disk",
		func(s *settings.Settings) string { return strconv.Itoa(s.StoredBytes()) },
		func(text string, to *limpetv1.Settings) string {
			if text == automaticValue {
				return ""
			}
			bytes, ok := input.Bytes(text)
			if !ok || bytes < mebibyte {
				return "must be a size of 1MiB or more, for example 100GiB, or auto to choose it by the smallest disk"
			}
			to.MaxStoredBytes = bytes
			return ""
		},
	},
	{
		"erase-within", "erase_within", "time within which deleted state leaves the files of a running node",
		func(s *settings.Settings) string { return s.ErasureDeadline().String() },
		func(text string, to *limpetv1.Settings) string {
			d, err := input.Duration("erase_within", text)
			if err != nil || d < time.Minute || d > settings.DefaultEraseWithin {
				return "must be a duration from 1m to 72h with a unit, for example 24h"
			}
			to.EraseWithin = int64(d)
			return ""
		},
	},
}

func durationSetting(name, field, description string, least time.Duration, get func(*settings.Settings) time.Duration, set func(*limpetv1.Settings, int64)) sharedSetting {
	const most = 100 * 365 * 24 * time.Hour
	return sharedSetting{
		name, field, description, func(s *settings.Settings) string { return get(s).String() },
		func(text string, to *limpetv1.Settings) string {
			d, err := input.Duration(field, text)
			if err != nil || d < least || d > most {
				return fmt.Sprintf("must be a duration from %v to 876000h with a unit, for example 90s", least)
			}
			set(to, int64(d))
			return ""
		},
	}
}

func numberSetting(name, field, description string, most int64, get func(*settings.Settings) int64, set func(*limpetv1.Settings, int64)) sharedSetting {
	return sharedSetting{
		name, field, description, func(s *settings.Settings) string { return strconv.FormatInt(get(s), 10) },
		func(text string, to *limpetv1.Settings) string {
			n, err := strconv.ParseInt(text, 10, 64)
			if err != nil || n < 1 || n > most {
				return fmt.Sprintf("must be a whole number from 1 to %d", most)
			}
			set(to, n)
			return ""
		},
	}
}

const mebibyte = 1 << 20

// ListSettings returns the settings that all nodes share.
func (s *Service) ListSettings(context.Context, *limpetv1.ListSettingsRequest) (*limpetv1.ListSettingsResponse, error) {
	have, out := s.view().Settings(), &limpetv1.ListSettingsResponse{}
	isAutomatic := map[string]bool{"max_live_bytes": settings.Automatic(have.MaxLiveBytes), "max_stored_bytes": have.MaxStoredBytes == 0}
	for i := range sharedSettings {
		x := &sharedSettings[i]
		out.Settings = append(out.Settings, &limpetv1.SettingInfo{
			Name: x.name, Value: x.format(&have), Description: x.description, Automatic: isAutomatic[x.field],
		})
	}
	return out, nil
}

// ChangeSettings changes settings that all nodes share. If one of the new values is not valid, it changes none.
func (s *Service) ChangeSettings(ctx context.Context, r *limpetv1.ChangeSettingsRequest) (*limpetv1.ChangeSettingsResponse, error) {
	if _, err := s.calls.OperatorTenant(ctx); err != nil {
		return nil, err
	}
	if len(r.GetSettings()) == 0 {
		return nil, input.Invalid("settings", "", "must name at least one setting", "`limpet settings list` shows all settings")
	}
	have := s.view().Settings()
	put := &limpetv1.PutSettings{Settings: &limpetv1.Settings{}}
	out := &limpetv1.ChangeSettingsResponse{}
	var named, acts []string
	for _, name := range slices.Sorted(maps.Keys(r.GetSettings())) {
		if err := input.Name("settings", name); err != nil {
			return nil, err
		}
		i := slices.IndexFunc(sharedSettings, func(x sharedSetting) bool { return x.name == name })
		if i < 0 {
			return nil, input.Invalid("setting", name, "not a cluster setting", "`limpet settings list` shows the cluster settings; set all others in the settings file or the flags of each node")
		}
		x, value := &sharedSettings[i], r.GetSettings()[name]
		if value != "" { // for an empty value, the field stays 0, which means the default
			if want := x.parse(value, put.GetSettings()); want != "" {
				return nil, input.Invalid(name, value, want, "")
			}
		}
		put.Changed = append(put.Changed, x.field)
		out.Changes = append(out.Changes, &limpetv1.SettingChange{Name: name, From: x.format(&have)})
		named, acts = append(named, name), append(acts, name+"="+value)
	}
	err := s.withAudit(ctx, "settings set", strings.Join(named, ", "), strings.Join(acts, ", "), func() error {
		_, err := s.calls.Propose(ctx, "change settings", &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: put}})
		return err
	})
	if err != nil {
		return nil, err
	}
	have = s.view().Settings()
	for _, c := range out.GetChanges() {
		i := slices.IndexFunc(sharedSettings, func(x sharedSetting) bool { return x.name == c.GetName() })
		c.To = sharedSettings[i].format(&have)
		if r.GetSettings()[c.GetName()] == automaticValue { // the leader chooses the number a moment later
			c.To = automaticValue
		}
	}
	return out, nil
}
