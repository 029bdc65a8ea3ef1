"""Finds out from reference counts whether code outside of a state refers to one of its objects."""

import sys

from limpet._state._objects import Place, shape_of


def _count_references(place: Place) -> int:
    return sys.getrefcount(place[0])


_USUAL_REFERENCES = _count_references(([], None, None)) + 1


def count_other_references(place: Place) -> int:
    """Counts the references to an object, except from this place and from one parent."""
    return _count_references(place) - _USUAL_REFERENCES


def is_referenced_elsewhere(place: Place) -> bool:
    """Reports whether other code can reach an object, directly or through the immutable objects around it."""
    while not count_other_references(place):
        place = place[1]
        if place is None or (shape := shape_of(place[0])) is None or shape.is_mutable:
            return False
    return True
