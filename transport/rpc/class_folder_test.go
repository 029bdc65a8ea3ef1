package rpc_test

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestRegisterChecksTheFoldersAndTheDiskOfAWorker(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		type options = limpetv1.FolderOptions
		const day = 24 * 60 * 60 * 1000
		f, _ := newLiveFixture(t)
		for _, c := range []struct {
			disk            string
			folder          *options
			field, wantDisk string
		}{
			{disk: "d-1", folder: &options{WaitMs: day}, wantDisk: "d-1"},
			{disk: "d-2"}, // no class needs it
			{folder: &options{}, field: "disk"},
			{disk: "../d", folder: &options{}, field: "disk"},
			{disk: strings.Repeat("d", 65), folder: &options{}, field: "disk"},
			{disk: "d", folder: &options{WaitMs: day + 1}, field: "folder.wait_ms"},
			{disk: "d", folder: &options{WaitMs: -1}, field: "folder.wait_ms"},
			{disk: "d", folder: &options{KeepMs: -1}, field: "folder.keep_ms"},
			{disk: "d", folder: transporttest.WithUnknownFields(&options{}, 99), field: "space"},
		} {
			header, _ := proto.Marshal(&limpetv1.WorkerClasses{Disk: c.disk, Classes: []*limpetv1.WorkerClass{{Space: "chat", Folder: c.folder}}})
			id, err := f.registerWithClasses(header)
			if c.field != "" {
				transporttest.WantError(t, err, transporttest.Invalid("header "+limpetv1.HeaderClasses+": "+c.field))
			} else if err != nil || f.cluster.View().MustWorker(id).Disk != c.wantDisk {
				t.Errorf("%v: got the error %v, or another disk", c, err)
			}
		}
	})
}

func TestCallsAboutFoldersCheckTheirInput(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f, worker := newLiveFixture(t)
		ctx, id, key := asProcess(t.Context()), string(worker), &limpetv1.FencedKey{Space: "chat", Key: "a", Fence: 1}
		get := func(key *limpetv1.FencedKey) error {
			_, err := f.member.GetFolder(ctx, &limpetv1.GetFolderRequest{WorkerId: id, Key: key})
			return err
		}
		put := func(change *limpetv1.FolderChange) error {
			_, err := f.member.PutFolder(ctx, &limpetv1.PutFolderRequest{WorkerId: id, Key: key, Change: change})
			return err
		}
		check := func(removed []string, folders ...*limpetv1.LocalFolder) error {
			_, err := f.member.CheckFolders(ctx, &limpetv1.CheckFoldersRequest{WorkerId: id, Folders: folders, Removed: removed})
			return err
		}
		for field, err := range map[string]error{
			"key.space":            get(nil),
			"key.key":              get(&limpetv1.FencedKey{Space: "chat", Fence: 1}),
			"key.fence":            get(&limpetv1.FencedKey{Space: "chat", Key: "a"}),
			"change.operation":     put(nil),
			"change.folder_id":     put(&limpetv1.FolderChange{Operation: limpetv1.FolderChange_CREATE, FolderId: "a/b"}),
			"removed.length":       check(make([]string, 1001)),
			"removed[1]":           check([]string{"a", "A"}),
			"folders[1].folder_id": check(nil, &limpetv1.LocalFolder{Space: "chat", Key: "a", FolderId: "a"}, &limpetv1.LocalFolder{Space: "chat", Key: "b"}),
		} {
			transporttest.WantError(t, err, transporttest.Invalid(field))
		}
		for _, err := range []error{get(key), put(&limpetv1.FolderChange{Operation: limpetv1.FolderChange_WAIT}), check(nil)} {
			transporttest.WantError(t, err, transporttest.Error{Code: codes.FailedPrecondition, Field: "worker_id"}) // it has no disk
		}
	})
}
