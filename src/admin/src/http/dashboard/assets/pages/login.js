// SPDX-License-Identifier: Apache-2.0
// Logs in, and returns to the page that was asked for.

import { send } from '../lib/api.js';
import { find } from '../lib/dom.js';
import { onSubmit, parameter } from '../lib/forms.js';

onSubmit(find('#login'), async (credentials) => {
  const { role, must_change } = await send('POST', '/dashboard/login', credentials);
  if (role === 'metrics') throw new Error('the role metrics cannot use the dashboard');
  // Only pages of the dashboard, so that a link cannot send the user to another site.
  const next = /^\/dashboard\/[a-z]+(\?|$)/.test(parameter('next')) ? parameter('next') : '/dashboard/overview';
  location.assign(must_change ? '/dashboard/profile' : next);
});
