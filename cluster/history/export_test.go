package history

// HangDisk blocks all accesses to the files, like a hanging disk, until the returned function is called. It also stops
// the goroutine that writes runs, because a goroutine that waits for a mutex would stop the virtual clock.
func (s *Store) HangDisk() (repair func()) {
	close(s.stop)
	s.wg.Wait()
	s.flushMu.Lock()
	s.disk.mu.Lock()
	return func() {
		s.disk.mu.Unlock()
		s.flushMu.Unlock()
		s.stop = make(chan struct{})
		s.wg.Go(s.maintain)
	}
}

// IsIndexed reports whether all files have a complete index.
func (s *Store) IsIndexed() bool { return s.disk.isIndexed() }
