import { show } from '../base/options.js';
import type { ItemRequest, ItemStore } from '../scope.js';
import type { LoadItemsResponse } from '../wire/generated.js';
import { AttemptStore, publicError } from './attempt-store.js';

/** ClusterItemStore loads the items of stored lists from the nodes. */
export class ClusterItemStore extends AttemptStore implements ItemStore {
  async load(request: ItemRequest): Promise<LoadItemsResponse> {
    try {
      return await this.send(() => this.nodes.call('LoadItems', { ...this.attempt, ...request }, this.tries));
    } catch (error) {
      throw publicError(`can't read the list ${show(request.list)}`, error);
    }
  }
}
