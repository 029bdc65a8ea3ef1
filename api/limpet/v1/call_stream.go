package limpetv1

// Limits of Member.StreamCalls. A client makes the calls that don't fit as separate gRPC calls.
const (
	// MaxStreamedCalls limits the calls of a stream that have no answer yet.
	MaxStreamedCalls = 4096
	// MaxStreamedBytes limits the size of one [StreamedCall], and of the result in a [StreamedAnswer].
	MaxStreamedBytes = 16 << 10
)

// Limits of Member.PutText, Member.PutTexts and Member.ReportWaits.
const (
	MaxChunksPerCall = 1000
	MaxWaitsPerCall  = 1000
)
