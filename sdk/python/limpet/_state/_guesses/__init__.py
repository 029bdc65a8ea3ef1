"""The rules for stored state that can be wrong, because Python doesn't show what a program means.

Programs rely on these rules, so they stay. Add none: a correct program comes before the protection of a faulty one.
tests/libraries/contract/state_table.py has ordinary programs that meet them. Each guess below is followed by what
happens if it is wrong.

Objects that keys share:

* `_constants`: an object is a constant if the class's code reaches it through global names at the first load. The
  search ignores installed packages, and follows 1,000 items of a container.
  A missed constant belongs to the first key that takes it. The next key gets a copy and a warning.
* `_ownership`: a constant can be copied in the middle of a method, unless a variable in the method's stack frames or a
  new attribute of the instance reaches it. Larger states are searched only if a constant's reference count has changed.
  A change through another reference fails the call. A constant that is found too late is changed by the method.
* `_ownership`, `_records`: a change during a call that has the object is that key's. If the call has waited, the blame
  ends when the key leaves or the object changes again. For a constant, any blame ends with a change while no running
  call has the object.
  If other code has made the change, calls that take the object fail until then. If the method has made it, a later key
  gets its data.
* `_ownership`: any other change is the program's. Only constants with 2,000 items in all are watched during calls.
  If a method has changed an object that wasn't watched, the next key gets that data.
* `_ownership`: a change outside a call is the program's if the object had other references when the key took it, and
  the instance doesn't reach it. The state then gets a copy.
  A reference of a module or a task to it, or to a list that was assigned with it, no longer reaches the state.
  Or the library undoes the program's change.
* `_references`: an object without further references can be replaced, for example to give a set its stored order.
  A weak reference or an ID no longer finds the object.
* `_links`: if `load` uses the state, it may link two fields to one object, so such a link stays.
  The link is gone after the next load, which a warning says.

What JSON lacks:

* `_container_options`: the factory of a defaultdict can be stored if its bytecode uses only scalars and containers.
  Factories with the same code are the same. A factory that isn't a class or pydantic's own was chosen by the program.
  A factory or a `maxlen` is lost with a warning, or a stored factory hides a new default.

State from other versions of the code:

* `_renamed_fields`: an unknown member is an old name if a sample of the state is read differently without it. It is
  then removed. The same experiment names the cause of an error.
  An old name stays stored, or other versions of the code lose a member.
* `_unknown_members`: an item of a changed list is an old item if it is the same object, is equal, or has the same "id".
  A number that equals a stored text, such as "00501", is that text.
  The item loses the members that only other code knows, or gets those of another item. A number is stored as a text.
* `_strict_types`: the locations in pydantic's errors lead to the unknown members, also through unions and aliases.
  The key can't be read, and its calls fail with pydantic's error.
"""
