// SPDX-License-Identifier: Apache-2.0
// Logs in, and returns to the page that was asked for.

import { send, url } from '../lib/api.js';
import { find } from '../lib/dom.js';
import { nextPage, onSubmit } from '../lib/forms.js';

onSubmit(find('#login'), async (credentials) => {
  const { role, must_change } = await send('POST', '/dashboard/login', credentials);
  if (role === 'metrics') throw new Error('the role metrics cannot use the dashboard');
  const next = nextPage();
  location.assign(must_change ? url('/dashboard/profile', { next }) : (next ?? '/dashboard/overview'));
});
