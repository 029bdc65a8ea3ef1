package netlimit

// A process keeps a quarter of its file descriptors for its disk, for authenticated nodes and for its own connections,
// but at least keptMin and at most keptMax. The node port and the gossip port get a sixteenth each, up to portShareMax,
// because many unauthenticated connections there are a sign of an attack. The ports for clients get the rest.
const (
	keptDivisor, keptMin, keptMax  = 4, 64, 1024
	portShareDivisor, portShareMax = 16, 256
)

// Descriptors is the number of connections that each port may have. The limits leave enough file descriptors for the
// process itself.
type Descriptors struct {
	Callers int // all ports for clients together
	Peers   int // unauthenticated connections to the port for nodes
	Gossip  int // TCP connections to the gossip port
}

// DivideDescriptors divides the limit for open files between the ports.
func DivideDescriptors() Descriptors { return divideDescriptors(maxOpenFiles()) }

func divideDescriptors(files int) Descriptors {
	port := max(1, min(files/portShareDivisor, portShareMax))
	kept := min(max(files/keptDivisor, keptMin), keptMax)
	return Descriptors{Callers: max(1, files-kept-2*port), Peers: port, Gossip: port}
}
