package fsm_test

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// keyWithList leaves the call r of the key c/1 on its worker, and the call next behind it.
const keyWithList = storedClass + `
	import c/1 version=v1 n=1 items:l=1,2
	trigger r c.a sticky=c/1
	trigger next c.a sticky=c/1
`

func (b *testCluster) parseUploadPart(text string) *limpetv1.UploadPart {
	id, number, _ := strings.Cut(text, "/")
	return &limpetv1.UploadPart{Id: id, Number: int64(atoi(b.t, number))}
}

func (b *testCluster) uploadPart(name, part string, changes ...string) fsm.Command {
	space, key, _ := strings.Cut(name, "/")
	return &limpetv1.Command{Kind: &limpetv1.Command_UploadListPart{UploadListPart: &limpetv1.UploadListPart{
		TenantId: testTenant, Part: &limpetv1.ListPart{Space: space, Key: key, Part: b.parseUploadPart(part), Changes: b.parseCommit(changes).GetChanges()},
	}}}
}

// describeLists returns the lists of a key, which can be nil. It returns a complaint if the disk has rows of no list.
func (b *testCluster) describeLists(k *state.StoredKey) string {
	stray := 0
	for row, value := range b.rows {
		if strings.HasPrefix(row, state.ListRows) {
			stray += len(value)
		}
	}
	for other, err := range b.keys().List("", "") {
		if err != nil {
			return err.Error()
		}
		stray -= other.ListBytes()
	}
	for _, u := range b.m.Peek().ListUploads() {
		stray -= u.AsKey().ListBytes()
	}
	if stray != 0 {
		return fmt.Sprint(stray, " stray bytes")
	}
	var lists []string
	for _, l := range cmp.Or(k, &state.StoredKey{}).Lists {
		items, err := l.ReadItems(b.rows, k.ID, state.ItemRange{Limit: math.MaxInt, MaxBytes: math.MaxInt})
		if err != nil {
			return err.Error()
		}
		lists = append(lists, l.Name+"="+strings.Join(items, ","))
	}
	return cmp.Or(strings.Join(lists, " "), "none")
}

// planCuts reads the rows for the cuts of a commit, as a node does.
func (b *testCluster) planCuts(t *state.TaskRun, c *limpetv1.Commit) {
	for _, change := range c.GetChanges() {
		if change.IsCut() {
			k, _ := b.m.Peek().StoredKey(b.m.Peek().MustRun(t.Run).Sticky.ID)
			var err error
			if change.Cut, err = k.List(change.GetName()).PlanCut(b.rows, k.ID, change.GetKeptItems()); err != nil {
				b.t.Fatal(err)
			}
		}
	}
}

func manyLists(n int) string {
	return strings.Join(generate(n, func(i int) string { return fmt.Sprintf("items:m%02d+=1", i) }), " ")
}

func TestCommitChangesLists(t *testing.T) {
	var cases []scenario
	for _, c := range [][3]string{
		{"appends", "commit r.a items:l+=3 items:a+=0\ncommit next.a items:l+=4,5", "a=0 l=1,2,3,4,5"},
		{"a field with the same name", "commit r.a l=[7] items:l+=3\n? state c/1 => l=[7] n=1\ncommit next.a -l", "l=1,2,3"},
		{"no items", "commit r.a items:l+= items:a+= items:b=", "l=1,2"},
		{"a clear", "commit r.a items:l=", "none"},
		{"a clear and an append", "commit r.a items:l=3", "l=3"},
		{"a cut", "commit r.a cut:l/1", "l=1"},
		{"a cut and an append", "commit r.a cut:l/1=3,4\ncommit next.a items:l+=5", "l=1,3,4,5"},
		{"a second cut", "commit r.a cut:l/1=3,4\ncommit next.a cut:l/2=5", "l=1,3,5"},
		{"a cut between two rows", "commit r.a items:l+=3,4\ncommit next.a cut:l/2", "l=1,2"},
		{"a cut of one of two lists", "commit r.a items:a+=7,8 items:m+=9\ncommit next.a cut:l/1 items:m+=0", "a=7,8 l=1 m=9,0"},
		{"a repeated cut", "commit r.a cut:l/1=3\ncommit r.a cut:l/1=4", "l=1,3"},
		{"a cut in a failed commit", "commit r.a cut:l/1 n+=[1]\n? r => FAILED", "l=1,2"},
		{"a cut after an import", "import c/1 replace items:l=7,8\ncommit r.a base=v1 cut:l/1\n? r.a => ... attempt=1...", "l=7,8"},
		{"a clear after a cut", "commit r.a cut:l/1\ncommit next.a items:l=3", "l=3"},
		{"a clear with the generation from before a cut", "commit r.a cut:l/1\ncommit next.a version=v1 items:l=3,4", "l=3,4"},
		{"a deletion after a cut", "commit r.a cut:l/1=3\ndelete-key c/1", "none"},
		{"parking after a cut", "cancel next\ncommit r.a cut:l/1=3\nlose one\nsleep 1h\npark c/1\n? place c/1 => parked...", "l=1,3"},
		{"a generation that is used twice", "commit r.a n=2\ncommit next.a version=v1 items:l=3", "l=3"},
		{"a repeated report", "commit r.a items:l+=3\ncommit r.a items:l+=3", "l=1,2,3"},
		{"a cancelled call", "cancel r\ncommit r.a items:l+=3", "l=1,2"},
		{"a failed commit", "commit r.a items:l=3 n+=[1]\n? r => FAILED", "l=1,2"},
		{"a method that has missed an append", "commit r.a items:l+=3\ncommit next.a base=v1 items:l+=4", "l=1,2,3"},
		{"destroy", "commit r.a destroy", "none"},
		{"an append after destroy", "commit r.a destroy items:l+=3", "l=3"},
		{"a deletion", "delete-key c/1\ncommit r.a base=v1 items:l+=3", "none"},
		{"an import", "import c/1 replace items:a=9", "a=9"},
		{"the expiry", "cancel next\ncommit r.a keep=1s\nsleep 1s", "none"},
		{"16 lists", "commit r.a " + manyLists(15), "l=1,2 m00=1 ... m14=1"},
		{"17 lists", "commit r.a " + manyLists(16) + "\n? error r.a => ...KEY_LISTS(c/1, 17, 16)...", "l=1,2"},
		{"a parked key", "import c/2 items:l=5\npark c/2\n? lists c/2 => l=5\nload c/2\n? lists c/2 => l=5\npark c/2\ndelete-key c/2", "l=1,2"},
	} {
		cases = append(cases, scenario{c[0], c[1] + "\n? lists c/1 => " + c[2]})
	}
	playWithRestores(t, keyWithList, cases)
}

func TestUploadedListsAppearOnlyWithTheirImport(t *testing.T) {
	const (
		finish    = "\nimport c/1 replace upload=u/2 items:l+=7\n"
		completes = finish + "? lists c/1 => a=0 l=5,6,7"
		isRefused = finish + "? refusal => CONFLICT...COMMIT_UNFIT/UPLOAD\n? lists c/1 => l=1,2"
	)
	playWithRestores(t, keyWithList+"start r.a\nupload c/1 u/1 items:l+=5\nsleep 9m\nupload c/1 u/2 items:l+=6 items:a+=0\n", []scenario{
		{"calls continue meanwhile", "commit r.a items:l+=3\n? lists c/1 => l=1,2,3" + completes},
		{"the items outlast the upload's time", completes + "\nsleep 11m\n? lists c/1 => a=0 l=5,6,7"},
		{"repeated parts", "upload c/1 u/1 items:l+=5\nupload c/1 u/2 items:l+=6" + completes},
		{"a first part that arrives after the import", finish + "upload c/1 u/1 items:l+=5\nsleep 10m\n? lists c/1 => a=0 l=5,6,7"},
		{"a gap", "upload c/1 u/4 items:l+=8\n? refusal => CONFLICT..." + completes},
		{"too many lists", "upload c/1 u/3 " + manyLists(15) + "\n? refusal => INVALID..." + completes},
		{"a refused import", "import c/1 upload=u/2 n=1\n? refusal => CONFLICT...STORED_KEY_EXISTS" + completes},
		{"a deletion of the key", "delete-key c/1" + completes},
		{"the end of another upload", "upload c/1 other/3" + completes},
		{"just before its time is over", "sleep 9m59.999s" + completes},
		{"when its time is over", "sleep 10m" + isRefused},
		{"its own end", "upload c/1 u/3" + isRefused},
		{"a part that the import doesn't know", "upload c/1 u/3 items:l+=8" + isRefused},
		{"another upload", "upload c/1 other/1 items:l+=8\nupload c/1 other/2 items:l+=9" + isRefused},
		{"another import", "import c/1 replace items:l=1,2" + isRefused},
		{"an import that replaces one of the lists", "import c/1 replace upload=u/2 items:l=7\n? lists c/1 => a=0 l=7"},
	})
}

func TestItemsNeedTheQuotaOnceAndNoMemory(t *testing.T) {
	p := newStoredPlayer(t, keyWithList)
	p.applyAll(putTenant(&limpetv1.PutTenant{TenantId: testTenant, Limits: &limpetv1.TenantLimits{StoredBytes: new(int64(3 << 20))}}))
	before, large := p.m.Peek().StoredTotal(), " items:l+="+jsonText(1<<20)
	p.playText("commit r.a" + large + "\n? r => COMPLETED")
	if after := p.m.Peek().StoredTotal(); after.MemoryBytes != before.MemoryBytes || after.Bytes != before.Bytes+1<<20+8 {
		t.Errorf("an item has changed the totals from %+v to %+v", before, after)
	}
	tooLong := p.uploadPart("c/2", "u/1", "items:l+=1")
	tooLong.GetUploadListPart().GetPart().RemainingBytes = 2 << 20
	p.expectRefusal(tooLong, "...TENANT_LIMIT/STORED_BYTES...")
	p.playText("upload c/2 u/1" + large + "\ncommit next.a" + large + "\n? next => FAILED\nimport c/2 upload=u/1 n=1\n? state c/2 => n=1")
}

func TestDeletedTenantLosesOnlyItsOwnUploads(t *testing.T) {
	p := newStoredPlayer(t, "upload c/1 u/1 items:l+=1")
	gone := p.createTenant("acme", nil)
	p.applyAll(withTenant(gone, p.uploadPart("c/1", "u/1", "items:l+=2")), deleteTenant(gone, true))
	if p.advance(time.Second); len(p.rows) != 1 {
		t.Errorf("the disk has %q, want one row", p.rows)
	}
	p.playText("import c/1 upload=u/1 n=1\n? lists c/1 => l=1")
}

func TestEachPageOfAListIsReadAndVerified(t *testing.T) {
	items := generate(12, func(i int) string { return jsonText(5000 + i) })
	p := newStoredPlayer(t, "import c/1 items:l="+strings.Join(items, ","))
	k, _ := p.m.Peek().StoredKey(testKeyID("c/1"))
	read := func(rows parkedRows, start, limit, maxBytes int) ([]string, error) {
		return k.List("l").ReadItems(rows, k.ID, state.ItemRange{Start: int64(start), Limit: limit, MaxBytes: maxBytes})
	}
	for start := range len(items) + 1 {
		for limit := range len(items) + 1 {
			want := items[start:min(start+limit, len(items))]
			byCount, err1 := read(p.rows, start, limit, math.MaxInt)
			bySize, err2 := read(p.rows, start, math.MaxInt, len(strings.Join(want, "")))
			if err := errors.Join(err1, err2); err != nil || !slices.Equal(byCount, want) || !slices.Equal(bySize, want) {
				t.Errorf("from %d: got %d and %d items and %v, want %d", start, len(byCount), len(bySize), err, len(want))
			}
		}
	}
	names := slices.Sorted(maps.Keys(p.rows))
	if len(names) != 4 {
		t.Fatalf("got %d rows, want 4 with three items each", len(names))
	}
	for i, row := range names {
		for fault, damage := range map[string]func(parkedRows){
			"missing":   func(rows parkedRows) { delete(rows, row) },
			"changed":   func(rows parkedRows) { rows[row] = strings.Replace(rows[row], "xxx", "xyx", 1) },
			"misplaced": func(rows parkedRows) { rows[row] = rows[names[(i+1)%len(names)]] },
		} {
			rows := maps.Clone(p.rows)
			damage(rows)
			if got, err := read(rows, 3*i+1, 1, math.MaxInt); !errors.Is(err, state.ErrWrongValues) {
				t.Errorf("row %d is %s: got %d items and %v", i, fault, len(got), err)
			}
		}
	}
}

// countedRows counts the reads of rows.
type countedRows struct {
	parkedRows

	reads int
}

func (c *countedRows) FirstRow(from, to string) (string, []byte, error) {
	c.reads++
	return c.parkedRows.FirstRow(from, to)
}

func TestCutAtEachPositionKeepsExactlyTheFirstItems(t *testing.T) {
	items := generate(30, func(i int) string { return jsonText(5000 + i) }) // three in each row
	for kept := 1; kept < len(items); kept++ {
		p := newStoredPlayer(t, storedClass+"import c/1 items:l="+strings.Join(items, ",")+"\ntrigger r c.a sticky=c/1")
		old, _ := p.m.Peek().StoredKey(testKeyID("c/1"))
		p.playText(fmt.Sprintf("commit r.a version=v2 cut:l/%d", kept))
		k, _ := p.m.Peek().StoredKey(old.ID)
		var sum uint64
		for row, value := range p.rows {
			sum += state.RowSum(row, value)
		}
		if l := k.List("l"); p.describeLists(k) != "l="+strings.Join(items[:kept], ",") || l.Sum != sum || l.Generation != "v2" {
			t.Errorf("keeping %d items leaves %+v, and rows with the checksum %d: %.40s", kept, l, sum, p.describeLists(k))
		}
	}
}

func TestCutReadsNoLongSideOfAList(t *testing.T) {
	large := strings.Join(slices.Repeat([]string{jsonText(100 << 10)}, 20), ",") // a row for each
	small := strings.Join(slices.Repeat([]string{jsonText(5000)}, 30), ",")      // three in each row
	for name, c := range map[string]struct {
		items       string
		kept, reads int
	}{
		"the last item goes":                 {large, 19, 1},
		"two items stay":                     {large, 2, 2 + 4},
		"many small items follow large ones": {large + "," + small, 20, 10},
	} {
		p := newStoredPlayer(t, storedClass+"import c/1 items:l="+c.items+"\ntrigger r c.a sticky=c/1")
		k, _ := p.m.Peek().StoredKey(testKeyID("c/1"))
		rows := &countedRows{parkedRows: p.rows}
		cut, err := k.List("l").PlanCut(rows, k.ID, int64(c.kept))
		p.playText(fmt.Sprintf("commit r.a cut:l/%d", c.kept))
		var sum uint64
		for row, value := range p.rows {
			sum += state.RowSum(row, value)
		}
		if err != nil || rows.reads != c.reads || cut.GetSum() != sum || cut.GetBytes() != int64(c.kept*(100<<10+8)) {
			t.Errorf("%s: got %v and %v from %d rows, want the checksum %d from %d rows", name, cut, err, rows.reads, sum, c.reads)
		}
	}
}

func TestCutWithoutAReadOfThePresentRowsStartsTheCallAgain(t *testing.T) {
	for name, cut := range map[string]*limpetv1.ListCut{"no read": nil, "other rows": {ListSum: 1, Items: []string{"1"}}} {
		t.Run(name, func(t *testing.T) {
			p := newStoredPlayer(t, keyWithList)
			c := reportCommand("completed", p.id("r"), 0, "")
			c.GetReportCompleted().Commit = p.parseCommit([]string{"cut:l/1"})
			c.GetReportCompleted().GetCommit().BaseVersion, c.GetReportCompleted().GetCommit().GetChanges()[0].Cut = "v1", cut
			p.apply(c)
			p.playText("? r.a => ASSIGNED attempt=1...\n? lists c/1 => l=1,2")
		})
	}
}
