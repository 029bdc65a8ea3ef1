package grpcserver

import (
	"cmp"
	"context"
	"unicode/utf8"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/request"
)

// decodedRequest wraps a request message that gRPC is to decode. If decoding fails, the codec stores the error in err
// instead of returning it. gRPC would send a returned error with the code Internal, and SDKs repeat calls that end with
// this code.
type decodedRequest struct {
	proto.Message
	err error

	ctx         context.Context //nolint:containedctx // the context of the call, which gRPC doesn't pass to the codec
	interceptor *interceptor
	maxSize     int // size limit of the message, in bytes
	isOpaque    bool
	turn        readTurn
}

// readRules contains the rules for reading the requests of a method.
type readRules struct {
	maxSize    int  // size limit of a request, in bytes
	takesTurns bool // the request waits for a readTurn
	// isOpaque is true if decoding only copies bytes. A large request then needs no permit, which could delay a whole tunnel.
	isOpaque bool
}

// decodeRequest decodes a request into msg. read is the function with which gRPC decodes the next
// message of the call. If the message can't be decoded, the error names the wrong field.
func (i *interceptor) decodeRequest(ctx context.Context, msg any, read func(any) error, rules readRules) error {
	m, ok := msg.(proto.Message)
	if !ok {
		return read(msg)
	}
	r := &decodedRequest{Message: m, ctx: ctx, interceptor: i, maxSize: rules.maxSize, isOpaque: rules.isOpaque}
	defer r.turn.end()
	if rules.takesTurns {
		if err := i.waitForTurn(ctx, &r.turn); err != nil {
			return err
		}
	}
	err := read(r)
	if err = cmp.Or(r.err, err); err != nil {
		return err
	}
	if list, ok := m.(limitedRequest); ok {
		return input.NotNegative("limit", list.GetLimit())
	}
	return nil
}

// limitedRequest is a request with the field limit, such as the request for a list. No limit can be negative.
type limitedRequest interface{ GetLimit() int32 }

// checkSize returns an error if the message is too large. size is in bytes.
func (r *decodedRequest) checkSize(size int) error {
	if size <= r.maxSize {
		return nil
	}
	r.interceptor.metrics.Oversized.Inc()
	if r.maxSize == r.interceptor.maxMessage {
		return input.MessageSize("request", size, r.maxSize)
	}
	return input.Size("request", size, r.maxSize)
}

// decode decodes the message with the codec of gRPC. A large message needs a permit. If the call has work in the budget,
// it keeps the permit for its handler. Otherwise, the permit is only for decoding.
func (r *decodedRequest) decode(with encoding.CodecV2, data mem.BufferSlice) error {
	size := data.Len()
	if err := r.checkSize(size); err != nil {
		return err
	}
	if size >= cpubudget.LargePayload && !r.isOpaque {
		end, err := r.waitForPermit(size)
		defer end()
		if err != nil {
			return err
		}
	}
	if err := with.Unmarshal(data, r.Message); err != nil {
		return decodeError(r.Message, data.Materialize(), err)
	}
	request.Warn(r.ctx, r.interceptor.log, request.UnknownFieldWarnings(r.Message)...)
	return nil
}

// waitForPermit waits until a large message can be decoded. The caller must call end afterwards, also after an error. The
// message counts against the memory for waiting messages meanwhile, because nothing else limits the number of patient calls.
func (r *decodedRequest) waitForPermit(size int) (end func(), err error) {
	if conn := netlimit.ConnOfCall(r.ctx); conn != nil {
		waiting := r.interceptor.undecoded
		defer waiting.removeBytes(conn, waiting.addBytes(conn, size), size)
	}
	r.turn.endOnConn()
	ctx, end, err := r.interceptor.withBudget(r.ctx, auth.Expensive, true)
	return end, cmp.Or(err, ctx.Err())
}

// decodeError returns an error for a message that can't be decoded. It names the field if a string is not valid UTF-8.
// err is the error of the decoder.
func decodeError(m proto.Message, wire []byte, err error) error {
	if field, text := findInvalidUTF8(m.ProtoReflect().Descriptor(), wire, ""); field != "" {
		return input.Invalid(field, text, "must be valid UTF-8", "")
	}
	return input.Invalid("request", "", "could not be decoded: "+err.Error(), "")
}

// findInvalidUTF8 returns the path and the value of the first string field that is not valid UTF-8, or two empty
// strings. wire is an encoded message of the type m. at is the path of this message within the request, and ends with a
// dot unless it is empty.
func findInvalidUTF8(m protoreflect.MessageDescriptor, wire []byte, at string) (field, text string) {
	for len(wire) > 0 {
		number, kind, n := protowire.ConsumeTag(wire)
		if n < 0 {
			return "", ""
		}
		wire = wire[n:]
		if n = protowire.ConsumeFieldValue(number, kind, wire); n < 0 {
			return "", ""
		}
		value := wire[:n]
		wire = wire[n:]
		f := m.Fields().ByNumber(number)
		if f == nil || kind != protowire.BytesType {
			continue
		}
		value, _ = protowire.ConsumeBytes(value)
		switch name := at + string(f.Name()); {
		case f.Kind() == protoreflect.StringKind && !utf8.Valid(value):
			return name, string(value)
		case f.Message() != nil:
			if field, text := findInvalidUTF8(f.Message(), value, name+"."); field != "" {
				return field, text
			}
		}
	}
	return "", ""
}

// ReplaceInvalidUTF8 returns a copy of a message in which invalid UTF-8 is replaced by question marks, so that
// the message can be encoded. Older releases accepted texts that are not valid UTF-8.
func ReplaceInvalidUTF8(m proto.Message) proto.Message {
	out := proto.Clone(m)
	replaceInvalidStrings(out.ProtoReflect())
	return out
}

func replaceInvalidStrings(m protoreflect.Message) {
	clean := func(f protoreflect.FieldDescriptor, v protoreflect.Value) protoreflect.Value {
		switch {
		case f.Message() != nil:
			replaceInvalidStrings(v.Message())
		case f.Kind() == protoreflect.StringKind:
			return protoreflect.ValueOfString(input.Clean(v.String()))
		}
		return v
	}
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.IsMap():
			var keys []protoreflect.MapKey
			v.Map().Range(func(k protoreflect.MapKey, _ protoreflect.Value) bool { keys = append(keys, k); return true })
			for _, k := range keys {
				x := v.Map().Get(k)
				v.Map().Clear(k)
				v.Map().Set(clean(f.MapKey(), k.Value()).MapKey(), clean(f.MapValue(), x))
			}
		case f.IsList():
			for i := range v.List().Len() {
				v.List().Set(i, clean(f, v.List().Get(i)))
			}
		default:
			m.Set(f, clean(f, v))
		}
		return true
	})
}
