package codec_test

import (
	"bytes"
	"reflect"
	"testing"

	"pgregory.net/rapid"

	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// sampleObject has a field of each type.
type sampleObject struct {
	N     int64
	Small uint8
	On    bool
	Text  string
	Alike string
	Bytes []byte
	Texts []string
	One   nestedObject
	Many  []nestedObject
}

type nestedObject struct {
	Title string
	Pages int32
}

func (b *nestedObject) Fields(c *codec.Codec) {
	codec.Str(c, 1, &b.Title)
	codec.Num(c, 2, &b.Pages)
}

func (s *sampleObject) Fields(c *codec.Codec) {
	codec.Num(c, 1, &s.N)
	codec.Num(c, 2, &s.Small)
	codec.Flag(c, 3, &s.On)
	codec.Str(c, 4, &s.Text)
	codec.Name(c, 5, &s.Alike)
	codec.Raw(c, 6, &s.Bytes)
	codec.Strs(c, 7, &s.Texts)
	codec.Sub(c, 8, &s.One)
	codec.Subs(c, 9, &s.Many)
}

// olderObject is the type sampleObject in an earlier build, which had only its first field.
type olderObject struct{ N int64 }

func (o *olderObject) Fields(c *codec.Codec) { codec.Num(c, 1, &o.N) }

func sampleObjects() *rapid.Generator[sampleObject] {
	return rapid.Custom(func(t *rapid.T) sampleObject {
		b := rapid.Custom(func(t *rapid.T) nestedObject {
			return nestedObject{rapid.String().Draw(t, "title"), rapid.Int32().Draw(t, "pages")}
		})
		s := sampleObject{
			N: rapid.Int64().Draw(t, "n"), Small: rapid.Uint8().Draw(t, "small"), On: rapid.Bool().Draw(t, "on"),
			Text: rapid.String().Draw(t, "text"), Alike: rapid.String().Draw(t, "alike"), One: b.Draw(t, "one"),
		}
		// Empty and nil lists have the same encoding, which is decoded as nil.
		s.Bytes = append(s.Bytes, rapid.SliceOf(rapid.Byte()).Draw(t, "bytes")...)
		s.Texts = append(s.Texts, rapid.SliceOf(rapid.String()).Draw(t, "texts")...)
		s.Many = append(s.Many, rapid.SliceOf(b).Draw(t, "many")...)
		return s
	})
}

// The hash of the state depends on the encoding. A decoded object must equal the original and have the same encoding,
// whatever the codec has decoded before.
func TestRoundTrip(t *testing.T) {
	testkit.Check(t, func(t *rapid.T) {
		shared := codec.Sharing()
		for _, want := range rapid.SliceOfN(sampleObjects(), 1, 3).Draw(t, "shelves") {
			data := codec.Encode(nil, &want)
			var got sampleObject
			if err := shared.Decode(data, &got); err != nil || shared.Skipped() != 0 {
				t.Fatalf("%d fields skipped, error %v", shared.Skipped(), err)
			}
			if !reflect.DeepEqual(got, want) {
				t.Fatalf("read %+v, wrote %+v", got, want)
			}
			if again := codec.Encode(nil, &got); !bytes.Equal(again, data) {
				t.Fatalf("the same object was encoded as %x and as %x", data, again)
			}
		}
	})
}

func TestFieldsOfALaterBuildAreCounted(t *testing.T) {
	data := codec.Encode(nil, &sampleObject{N: 7, On: true, Texts: []string{"a", "b"}, One: nestedObject{Title: "c"}})
	var o olderObject
	c := codec.Sharing()
	if err := c.Decode(data, &o); err != nil || o.N != 7 || c.Skipped() != 4 {
		t.Errorf("got %+v, %d skipped fields and error %v, want 7 and 4 skipped fields", o, c.Skipped(), err)
	}
}

func TestTruncatedInput(t *testing.T) {
	data := codec.Encode(nil, &sampleObject{Text: "abc"})
	for n := 1; n < len(data); n++ {
		if err := codec.Decode(data[:n], &sampleObject{}); err == nil {
			t.Errorf("the first %d of %d bytes were decoded without an error", n, len(data))
		}
	}
}
