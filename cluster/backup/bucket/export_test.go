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
