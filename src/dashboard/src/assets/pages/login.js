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

// A link from another site comes without the cookie, which is SameSite=Strict, but this page's own requests have it.
// Without a login, the wanted page redirects; the 401 of /dashboard/session would be an error in the console.
const wanted = nextPage() ?? '/dashboard/overview';
const answer = await fetch(wanted, { redirect: 'manual', cache: 'no-store' }).catch(() => null);
if (answer?.ok) location.replace(wanted);
