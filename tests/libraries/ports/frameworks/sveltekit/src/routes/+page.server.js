import { redirect } from '@sveltejs/kit';

export function load({ cookies, url }) {
  if (!cookies.get('user')) redirect(303, '/login');
  return { user: cookies.get('user'), saved: url.searchParams.get('saved') };
}

export const actions = {
  async save({ request }) {
    const form = await request.formData();
    redirect(303, `/?${new URLSearchParams({ saved: `${form.get('text')}: ${form.get('file').size} bytes` })}`);
  },
  logout({ cookies, url }) {
    cookies.delete('user', { path: '/' });
    redirect(303, new URL('/', url));
  },
};
