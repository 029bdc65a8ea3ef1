package bucket

// SetPartSizes lets tests use small parts.
func (b *Bucket) SetPartSizes(small, lastSmall, large, last int) {
	b.partSizes = partSizes{small, lastSmall, large, last}
}

// MaxBytes returns the size of the largest backup.
func (b *Bucket) MaxBytes() (sum int64) {
	for number := 1; number <= b.partSizes.last; number++ {
		sum += int64(b.partSizes.of(number))
	}
	return sum
}

// The limits of a request, for the times that tests expect.
const MaxSilence, RetryFor = maxSilence, retryFor

// SetDial replaces the network.
func (c *Config) SetDial(dial dialFunc) { c.dial = dial }
